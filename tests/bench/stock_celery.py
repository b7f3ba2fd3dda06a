"""Stock Celery with celery-redbeat for comparison, configured as usual, with settings in its favour.

It uses Celery's defaults: a classic durable queue, acknowledgement before the call, four prefetched messages per
process, and no events. So it does less for each message than Punctual, which acknowledges later and uses a quorum
queue.
"""

import json
import os
import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from celery import Celery
from celery.schedules import crontab
from redbeat import RedBeatSchedulerEntry
from redbeat.decoder import RedBeatJSONEncoder
from redbeat.schedulers import get_redis
from redbeat.schedules import rrule

app = Celery("stock", broker=os.environ["STOCK_BROKER_URL"], backend=os.environ["STOCK_RESULT_BACKEND"])
app.conf.update(
    redbeat_redis_url=os.environ["STOCK_REDIS_URL"],
    redbeat_key_prefix="stock:",
    redbeat_redis_options={},
    # with the default of 300 s it would notice new entries late; between checks it sleeps until the next known entry
    beat_max_loop_interval=1,
    # longer than a burst, because the lock is renewed only between bursts, and beat ends if it loses the lock
    redbeat_lock_timeout=300,
    task_default_queue="stock",
    worker_enable_remote_control=True,
    broker_connection_retry_on_startup=True,
    timezone="UTC",
)


@app.task(name="stock.echo")  # type: ignore[untyped-decorator]
def echo(slot: float | None = None) -> dict[str, Any]:
    """Return the due time and the start, which Celery does not record."""
    return {"slot": slot, "started_at": time.time()}


@app.task(name="stock.pause")  # type: ignore[untyped-decorator]
def pause(slot: float | None = None) -> dict[str, Any]:
    """Do the same, and sleep for 20 ms."""
    started = time.time()
    time.sleep(0.02)
    return {"slot": slot, "started_at": started}


def register(slots: Sequence[datetime], task: Any = echo, *, is_daily: bool = False) -> None:
    """Write an entry for each slot, like `RedBeatSchedulerEntry.save` but in a few round trips.

    Their last run is set to now, because RedBeat considers an entry without one due, and would read it at each tick.
    """
    redis, now = get_redis(app), datetime.now(UTC)
    meta = json.dumps({"last_run_at": now}, cls=RedBeatJSONEncoder)
    for start in range(0, len(slots), 1000):
        pipe = redis.pipeline(transaction=False)
        for number, slot in enumerate(slots[start : start + 1000], start):
            if is_daily:
                schedule = crontab(minute=slot.minute, hour=slot.hour, app=app)
            else:
                schedule = rrule("SECONDLY", dtstart=slot, count=1, app=app)
            entry = RedBeatSchedulerEntry(
                name=f"bench-{number}",
                task=task.name,
                schedule=schedule,
                kwargs={"slot": slot.timestamp()},
                last_run_at=now,
                app=app,
            )
            pipe.hset(entry.key, "definition", json.dumps(_definition(entry), cls=RedBeatJSONEncoder))
            pipe.hset(entry.key, "meta", meta)
            pipe.zadd(app.redbeat_conf.schedule_key, {entry.key: entry.score})
        pipe.execute()


def register_intervals(slots: Sequence[datetime], every: int) -> None:
    """Write an entry for each slot that is due then, and again after so many seconds."""
    for number, slot in enumerate(slots):
        last_run_at = slot - timedelta(seconds=every)
        RedBeatSchedulerEntry(f"bench-{number}", echo.name, every, last_run_at=last_run_at, app=app).save()


def _definition(entry: RedBeatSchedulerEntry) -> dict[str, Any]:
    names = ("name", "task", "args", "kwargs", "options", "schedule", "enabled")
    return {name: getattr(entry, name) for name in names}
