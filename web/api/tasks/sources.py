"""`/sources`: the routes with which `punctual.celery.Scheduler` copies the schedule of an app."""

import hashlib
import json
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Any

from sqlalchemy.orm import Session

from app import db, schemas, settings
from app.across_shards import routing
from app.schedule_sync import entries, gates, handovers, leases, saving
from punctual.celery.scheduler.protocol import Beats, Role
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.tasks import sources as source_schemas
from web.shards import bulk as shard_bulk

Fields = dict[str, Any]

blp = Blueprint("sources", "The schedules of Celery apps. `punctual.celery:Scheduler` uses these routes.")


@blp.view("POST", "/sources/<string:name>/lease")
@blp.arguments(source_schemas.LeaseRequestSchema)
@blp.response(200, source_schemas.LeaseSchema)
@blp.error_responses(403)
def renew_lease(fields: Fields, name: str) -> Fields:
    """Acquire or renew the lease for syncing a schedule.

    One process holds it at a time.
    """
    schemas.load(source_schemas.SourceNameSchema(), {"name": name})
    with auth.transaction() as session:
        return leases.renew(session, name, **fields)._asdict()


@blp.view("POST", "/sources/<string:name>/sync")
@blp.arguments(source_schemas.SyncSchema)
@blp.response(200, source_schemas.SyncedSchema)
@blp.error_responses(403, 404, 409)
def sync(fields: Fields, name: str) -> Fields:
    """Apply the changes of a schedule to its tasks, and return the runs to write back.

    A request is rejected if a later one was accepted, or if another process has taken the lease.
    """
    schemas.load(source_schemas.SourceNameSchema(), {"name": name})
    batch = saving.Batch(name, {item["key"]: item for item in fields["entries"]})
    # the source stays locked until all shards have committed, so that the next holder finds these changes
    with auth.bulk_transaction() as session:
        source = leases.advance(session, name, fields["process"], fields["version"])
        for step in saving.STEPS:
            if batch.unsaved:
                shard_bulk.in_each(partial(step, batch=batch))
        if batch.unsaved:
            shard_bulk.in_one(routing.of_new_tasks(None), partial(saving.create, batch=batch))
        states = shard_bulk.in_each(partial(_exchange, fields, batch))
        now = db.now(session)
        source.lease_until = now + leases.LEASE_DURATION  # its renewal has waited for this request
        if fields["reading"]:
            leases.note_reading(source, now, fields["reading"])
        return {"version": source.version, "problems": batch.problems, "entries": list(chain(*states))}


def _exchange(fields: Fields, batch: saving.Batch, session: Session, now: datetime) -> list[Fields]:
    batch.problems |= entries.remove(session, now, batch.source, fields["removed"])
    entries.note_missing(session, batch.source, fields["missing"])
    entries.note_written(session, batch.source, fields["written"])
    entries.start_due(session, now, batch.source, fields["due"])
    gates.note_sync(session, now, batch.source, fields["process"])
    if fields["version"] is None:
        return entries.describe(session, batch.source, only_news=False)
    return entries.describe(session, batch.source, only_news=True, limit=source_schemas.MAX_ENTRIES)


@blp.view("POST", "/sources/<string:name>/report")
@blp.arguments(source_schemas.SourceReportSchema)
@blp.response(200, source_schemas.SourceReportedSchema)
@blp.error_responses(403, 404)
def report(fields: Fields, name: str) -> Fields:
    """Report the calls that the app has sent itself, so that their tasks continue after them.

    If the holder has a fallback, its tasks fire only until 30 s after the last response that it has confirmed.
    """
    schemas.load(source_schemas.SourceNameSchema(), {"name": name})
    with auth.bulk_transaction() as session:
        source = leases.lock(session, name)
        now = db.now(session)
        role = leases.role_of(source, now, fields["process"])
        # the calls of a process on another broker have reached other workers
        if role != Role.HOLDER and fields["process"] not in source.on_broker:
            fields["sent"] = {}
        accept = partial(handovers.accept, source=name, report=fields, is_holder=role == Role.HOLDER)
        states = shard_bulk.in_each(accept)
    return {
        "at": now,
        "role": role,
        "beats": min((state.beats for state in states), key=list(Beats).index),
        "answers_inquiries": bool(settings.load().external_queues),
        "is_held": any(state.is_held for state in states),
        "fires_until": max((state.fires_until for state in states if state.fires_until), default=None),
        "instructions": _new_instructions(name, fields["digest"]) if fields["has_fallback"] else None,
    }


def _new_instructions(name: str, known_digest: str | None) -> Fields | None:
    withheld: list[str] = []
    anchors: dict[str, str] = {}
    for keys, times in shard_bulk.in_each(lambda each, _now: handovers.read_instructions(each, name)):
        withheld += keys
        anchors |= times
    instructions: Fields = {"withheld": sorted(withheld), "anchors": anchors}
    digest = hashlib.sha256(json.dumps(instructions, sort_keys=True).encode()).hexdigest()
    return None if digest == known_digest else instructions | {"digest": digest}


@blp.view("POST", "/sources/<string:name>/release")
@blp.arguments(source_schemas.ReleaseSchema)
@blp.response(200, source_schemas.ReleasedSchema)
@blp.error_responses(403)
def release(fields: Fields, name: str) -> Fields:
    """Pause the tasks of a schedule, because the app's own scheduler is running.

    It repeats this request every 2 s. Once it has been silent for 8 s, a process can take the lease and resume them.
    Runs that only such a process could have sent are cancelled, so that the app's own scheduler sends their calls.
    """
    schemas.load(source_schemas.SourceNameSchema(), {"name": name})
    with auth.bulk_transaction() as session:
        other_entries = leases.release(session, name, fields["scheduler"], is_idle=fields["is_idle"])
        if other_entries is not None:
            return {"more": False, "entries": [], "other_entries": other_entries}
        shard_bulk.in_each(lambda each, _now: entries.note_written(each, name, fields["written"]))
        more = any(shard_bulk.in_each(partial(entries.pause_released, source=name)))
        if more or not fields["with_entries"]:
            return {"more": more, "entries": [], "other_entries": None}
        states = shard_bulk.in_each(lambda each, _now: entries.describe(each, name, only_news=False))
        return {"more": False, "entries": list(chain(*states)), "other_entries": None}
