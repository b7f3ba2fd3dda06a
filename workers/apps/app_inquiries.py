"""Answers the beats of apps over the broker, see `punctual.celery.scheduler.inquiries`."""

from datetime import datetime
from functools import partial
from itertools import chain
from typing import Any

from app import db, errors, shards
from app.schedule_sync import entries, gates, identities, leases, unsent_runs
from app.shards import availability

Fields = dict[str, Any]


def answer(inquiry: Fields, process: str) -> Fields:
    """Return up to when Punctual fires the tasks of a source. Unavailable shards fire nothing, and are left out."""
    other_entries = _find_other_entries(inquiry)
    if other_entries is not None:
        return {"other_entries": other_entries}
    parts = list(availability.attempt_each(partial(_answer_in_shard, inquiry, process)).values())
    fires_until = max((part["fires_until"] for part in parts if part["fires_until"]), default=None)
    return {
        "at": parts[0]["at"].isoformat(),
        "fires_until": fires_until and fires_until.isoformat(),
        "runs": [run for part in parts for run in part["runs"]],
    }


def _find_other_entries(inquiry: Fields) -> list[str] | None:
    """Return some entries of the source if it may hold another schedule. Only the first shard knows the classes."""
    if not inquiry.get("scheduler"):
        return None
    source = inquiry["source"]

    def names_in_shard(_shard: int) -> list[str]:
        with db.transaction() as session:
            return identities.entry_names(session, source)

    def find_match() -> identities.Match:
        with db.transaction() as session:
            now = db.now(session)
            return identities.match(session, now, source, inquiry["scheduler"], is_ordinary=inquiry["is_ordinary"])

    try:
        match = availability.attempt(shards.FIRST, find_match)
    except errors.Unavailable:
        return None
    return match.other_entries(lambda: list(chain(*availability.attempt_each(names_in_shard).values())))


def _answer_in_shard(inquiry: Fields, process: str, shard: int) -> Fields:
    source = inquiry["source"]
    with db.transaction() as session:
        now = db.now(session)
        is_held = inquiry["is_ordinary"] and gates.hold(session, now, source)
        if not inquiry["is_ordinary"] and shard == shards.FIRST:
            leases.note_on_broker(session, source, process)
    # On Redis, an inquiry may outlive its beat. An outdated client names no time, and repeats calls without an answer.
    if is_held and inquiry.get("at"):
        with db.transaction() as session:  # the next inquiry continues with the rest
            unsent_runs.give_back(session, now, source, until=datetime.fromisoformat(inquiry["at"]))
    with db.transaction() as session:  # after the hold is visible, so that no later run is missing
        states = entries.describe(session, source, only_news=False) if inquiry["with_runs"] else []
        # An entry that still has an unsent run is left out, so that the ordinary beat finds it due.
        unsent = unsent_runs.find_keys(session, source) if states else set()
        runs = [_last_run(state) for state in states if state["last_run_at"] and state["key"] not in unsent]
        return {"at": now, "fires_until": gates.fires_until(session, now, source), "runs": runs}


def _last_run(state: Fields) -> Fields:
    run = {name: state[name] for name in ("key", "total_run_count", "is_written")}
    return run | {"last_run_at": state["last_run_at"].isoformat()}
