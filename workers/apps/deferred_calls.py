"""A thread of a worker's main process that stores the calls which connected apps defer or revoke."""

import json
import logging
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from typing import Any
from uuid import UUID

from app import db, messages, shards
from app.access.actors import Actor
from app.broker.apps import deferred_inbox
from app.broker.apps.deferred_calls import DeferredCall
from app.broker.celery_app import celery_app
from app.enums import Role, Via
from app.tasks.actions import deferred
from app.telemetry import outages

RETRY_INTERVAL = 2.0
MAX_WARNINGS = 1_000

ACTOR = Actor(id=str(Via.CELERY), name="apply_async", role=Role.EDITOR, via=Via.CELERY)

log = logging.getLogger(__name__)


class DeferredCalls(threading.Thread):
    """Needs no pool process, so that busy workers delay no call, and many calls delay no run."""

    def __init__(self) -> None:
        super().__init__(name="deferred-calls", daemon=True)
        self.stopping = threading.Event()
        self.outage = outages.Outage(log)
        self.warned: set[tuple[str, str]] = set()

    def run(self) -> None:
        while not self.stopping.is_set():
            try:
                if messages.CALLS_QUEUE in celery_app.amqp.queues.consume_from:
                    self._consume()
            except Exception as exc:  # noqa: BLE001 - the messages stay in their queue
                # without its text, because PostgreSQL may quote arguments
                self.outage.begin("cannot store deferred calls, retrying: %s", type(exc).__name__)
            self.stopping.wait(RETRY_INTERVAL)

    def _consume(self) -> None:
        with deferred_inbox.connect() as connection:
            for batch in self._batches(connection):
                if self.stopping.is_set():
                    return
                if batch:
                    self.store(connection, batch)
                    self.outage.end("storing deferred calls again")

    def _batches(self, connection: Any) -> Iterator[list[Any]]:
        if shards.others():
            return deferred_inbox.batches_of(connection, shards.current())
        return deferred_inbox.batches(connection)

    def store(self, connection: Any, bodies: list[Any]) -> None:
        """Store messages in their order. A call that cannot become a task goes back to its app."""
        contents = [content for body in bodies if (content := _read(connection, body))]
        refused = []
        revoked: dict[Any, DeferredCall] = {}
        for kind, group in groupby(contents, type):
            with db.transaction(actor=ACTOR) as session:
                if kind is DeferredCall:
                    refused += deferred.create(session, db.now(session), list(group))
                else:
                    call_ids = [call_id for ids in group for call_id in ids]
                    revoked |= {call.key: call for call in deferred.revoke(session, db.now(session), call_ids)}
        if revoked:
            self._end_in_app(connection, list(revoked.values()))
        for call, reason in refused:  # last, because the whole batch is repeated if a transaction fails
            self._hand_back(connection, call, reason)

    def _end_in_app(self, connection: Any, calls: list[DeferredCall]) -> None:
        """Let the app's worker end revoked calls, because only it can store their state and fail their chords."""
        for call in calls:
            if not deferred_inbox.hand_back(connection, call.as_revoked()):
                log.warning("cannot end revoked call %s in its app: queue %r refuses it", call.key, call.queue)
        with db.transaction(actor=ACTOR) as session:
            deferred.forget(session, calls)

    def _hand_back(self, connection: Any, call: DeferredCall, reason: str) -> None:
        warning = call.headers["task"], reason
        if warning not in self.warned and len(self.warned) < MAX_WARNINGS:
            self.warned.add(warning)
            log.warning("cannot keep deferred calls of %r, leaving them to Celery: %s", *warning)
        if not deferred_inbox.hand_back(connection, call):
            log.error("moved a deferred call to %s: queue %r refuses it", messages.DEAD_LETTERS, call.queue)
            deferred_inbox.dead_letter(connection, json.dumps(vars(call), default=str))


class DeferredCallRouter(DeferredCalls):
    """Passes the messages of apps on to the queues of the shards, in their order. It needs no database."""

    def _batches(self, connection: Any) -> Iterator[list[Any]]:
        return deferred_inbox.batches(connection)

    def store(self, connection: Any, bodies: list[Any]) -> None:
        by_shard = defaultdict(list)
        for body in bodies:
            text = body.decode(errors="replace") if isinstance(body, bytes) else body
            for shard in _shards_of(text):
                by_shard[shard].append(text)
        for shard, texts in by_shard.items():
            deferred_inbox.pass_on(connection, shard, texts)


def _shards_of(body: str) -> list[int]:
    """Return the shards that need a message. The id in a revocation does not show the shard of its call."""
    with suppress(Exception):  # anybody can send anything, and the first shard dead-letters it
        content = json.loads(body)
        return list(range(shards.count())) if "revoke" in content else [shards.of_task(UUID(content["key"]))]
    return [shards.FIRST]


def _read(connection: Any, body: Any) -> Any:
    """Return a call, or the list of ids to revoke. Dead-letter any other message."""
    try:
        content = json.loads(body)
        if "revoke" in content:
            return [call_id for call_id in content["revoke"] if b"\0" not in call_id.encode()]
        call = DeferredCall.model_validate(content)
        call.shown_arguments()
    except Exception as exc:  # noqa: BLE001 - anybody can send anything
        log.error("moved a deferred call to %s: %s", messages.DEAD_LETTERS, type(exc).__name__)  # noqa: TRY400
        deferred_inbox.dead_letter(connection, body)
        return None
    return call
