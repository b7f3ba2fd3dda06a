"""Answers the beats of apps over the broker, see `punctual.celery.scheduler.inquiries`."""

from functools import partial
from typing import Any

from app import db, shards
from app.shards import availability
from app.sources import entries, gates, leases

Fields = dict[str, Any]


def answer(inquiry: Fields, process: str) -> Fields:
    """Return up to when Punctual fires the tasks of a source. Unavailable shards fire nothing, and are left out."""
    parts = list(availability.attempt_each(partial(_answer_in_shard, inquiry, process)).values())
    fires_until = max((part["fires_until"] for part in parts if part["fires_until"]), default=None)
    return {
        "at": parts[0]["at"].isoformat(),
        "fires_until": fires_until and fires_until.isoformat(),
        "runs": [run for part in parts for run in part["runs"]],
    }


def _answer_in_shard(inquiry: Fields, process: str, shard: int) -> Fields:
    source = inquiry["source"]
    with db.transaction() as session:
        now = db.now(session)
        if inquiry["is_ordinary"]:
            gates.hold(session, now, source)
        elif shard == shards.FIRST:
            leases.note_on_broker(session, source, process)
    with db.transaction() as session:  # after the hold is visible, so that no later run is missing
        states = entries.describe(session, source, only_news=False) if inquiry["with_runs"] else []
        runs = [_last_run(state) for state in states if state["last_run_at"]]
        return {"at": now, "fires_until": gates.fires_until(session, now, source), "runs": runs}


def _last_run(state: Fields) -> Fields:
    run = {name: state[name] for name in ("key", "total_run_count", "is_written")}
    return run | {"last_run_at": state["last_run_at"].isoformat()}
