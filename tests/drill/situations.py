"""Injects a fault at a bad moment: amid calls, amid commands, or around the slot of a burst."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

from drill import jobs, run_records, servers
from drill.injections import (
    FAIL_POINT_TIMEOUT,
    DrillContext,
    Injection,
    require_registered_before,
    sleep_until,
)

CALLS = 500
CALLS_AHEAD = 4.0
"""Seconds from the registration of the calls to their slot."""

CALL_SECONDS = 8
"""Seconds until each is answered."""

COMMANDS = 200

FULL_LEASE_AGE = 14.0
"""Seconds after which an attempt has the longest lease."""

BURST_CALLS = 4_000
BURST_AHEAD = 90.0
"""Seconds to register a burst. Registering takes 6 s on two free cores, and 45 s on slow and busy ones."""

SYNCED_AHEAD = 7.0
"""Minimum seconds from the sync of a burst to its slot. The beats prepare a burst in the last 5 s."""


def amid_calls(inject: Injection) -> Injection:
    """Inject a fault while CALLS asynchronous runs wait for their answers."""
    return _amid(inject, jobs.request, CALLS, CALL_SECONDS, age=0)


def amid_commands(inject: Injection) -> Injection:
    """Inject a fault while COMMANDS long commands run, and have the longest lease."""
    return _amid(inject, jobs.command, COMMANDS, jobs.LONG_SECONDS, age=FULL_LEASE_AGE)


def _amid(inject: Injection, job: jobs.Job, number: int, seconds: int, age: float) -> Injection:
    @contextmanager
    def amid(context: DrillContext) -> Iterator[None]:
        at = datetime.now(UTC) + timedelta(seconds=CALLS_AHEAD)
        names = set(context.workload.register_jobs(job, number, at, seconds))
        sleep_until(at)
        servers.poll(
            lambda: len(names & {start.task for start in context.recorder.starts()}) >= number * 9 // 10,
            within=FAIL_POINT_TIMEOUT,
            description=f"{number} running jobs",
        )
        time.sleep(age)
        with inject(context):
            yield

    return amid


def around_burst(inject: Injection, offset: float) -> Injection:
    """Inject a fault `offset` seconds after the slot of a burst."""

    @contextmanager
    def around(context: DrillContext) -> Iterator[None]:
        at = (datetime.now(UTC) + timedelta(seconds=BURST_AHEAD)).replace(microsecond=0)
        names = context.workload.register_jobs(jobs.request, BURST_CALLS, at, 0)
        _wait_synced(context, names)
        require_registered_before(at - timedelta(seconds=SYNCED_AHEAD))
        sleep_until(at + timedelta(seconds=offset))
        with inject(context):
            yield

    return around


def _wait_synced(context: DrillContext, names: Sequence[str]) -> None:
    servers.poll(
        lambda: sum(run_records.count_synced(url, names) for url in context.stack.record_urls) == len(names),
        within=BURST_AHEAD,
        description="the sync of the burst",
    )
