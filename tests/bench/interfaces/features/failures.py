"""Many tasks that fail together, and their alerts."""

import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime

import httpx

from app.tasks.actions import bulk
from bench import environment, scale, usage
from bench.interfaces.bench import Bench, unique
from bench.interfaces.population import Fields
from bench.interfaces.rows import BATCH
from deploy.server import supervisor

CREATED_PER_SECOND = 150
"""The expected rate of creation. It decides how far ahead the slot of the tasks is."""

MARGIN = 3
"""Seconds between the creation of the last task and its slot, in which the beats sync it."""

ATTEMPTS = 3
"""Attempts to create the tasks in time, because a busy machine may be slower than expected."""

TIMEOUT = 600


def thousand(bench: Bench) -> None:
    bench.prefix = "1,000 failures: "
    _outage(bench, scale.count(1_000))


def ten_thousand(bench: Bench) -> None:
    bench.prefix = "10,000 failures: "
    _outage(bench, scale.count(10_000))


def alerts(bench: Bench) -> None:
    """Give each task its own webhook, because incidents with the same contacts would share one alert."""
    bench.prefix = "1,000 alerts: "
    count, stem, port = scale.count(1_000), unique("alerting"), supervisor.free_port()
    url = f"http://127.0.0.1:{port}"
    webhooks = [f"{url}/0/0?task={stem}-{number}" for number in range(count)]
    fields = [{"notify": {"webhook": webhook, "on": ["failed"]}} for webhook in webhooks]  # late runs would add alerts
    with environment.running({"receiver": f"bench.receiver {port}"}), httpx.Client(trust_env=False) as receiver:
        _schedule_failures(bench, stem, fields)
        _measure_until(bench, "fail and deliver", count, lambda: int(receiver.get(f"{url}/count").text))
        bench.rest_and_page("notifications", "/notifications")
        bench.cli("notifications", "notifications", "list")
        bench.page("overview", "/?period=24h")
        bench.page("incidents", "/incidents")
        bench.server.repeat("delete", q=stem)


def _outage(bench: Bench, count: int) -> None:
    server, stem = bench.server, unique("failing")
    since = {"since": datetime.now(UTC).isoformat()}
    incidents = "SELECT count(*) FROM incidents WHERE closed_at IS NULL AND kind = 'failed' AND task_name LIKE %s"
    _schedule_failures(bench, stem, [{}] * count)
    _measure_until(bench, "fail and open incidents", count, lambda: sum(server.select(incidents, f"{stem}-%")))
    bench.page("overview", "/?period=24h")
    bench.rest_and_page("incidents", "/incidents")
    bench.cli("incidents", "incidents")
    bench.page("tasks", "/tasks")
    bench.page("failing tasks", "/tasks?health=failing")
    bench.page("failed runs", "/runs?state=failed")
    bench.page("one task", f"/tasks/{server.task_id(f'{stem}-5')}")
    bench.rest("/metrics", f"{server.url}/metrics", warms_up=False)
    bench.rest("preview of a retry", "/runs/bulk/retry?dry_run=1", since)
    bench.rest("retry", "/runs/bulk/retry", since | {"per_second": 1}, expect=BATCH, is_needed=True)
    bench.rest("cancel the retries", "/runs/bulk/cancel", since, expect=BATCH, is_needed=True)
    server.repeat("delete", q=stem)


def _schedule_failures(bench: Bench, stem: str, fields: Sequence[Fields]) -> None:
    """Create tasks that fail at the same slot. Return shortly before it, when the beats begin to prepare it."""
    allowed = len(fields) / CREATED_PER_SECOND
    for _ in range(ATTEMPTS):
        started = time.time()
        slot = started + allowed + MARGIN + usage.LEAD
        _create_failing(bench, stem, fields, datetime.fromtimestamp(slot, UTC))
        needed = time.time() - started
        if started + needed < slot - MARGIN:
            time.sleep(max(0.0, slot - usage.LEAD - time.time()))
            return
        bench.server.repeat("delete", q=stem)
        allowed = 2 * needed
    raise environment.NotReached("the tasks were not created before their slot")


def _create_failing(bench: Bench, stem: str, fields: Sequence[Fields], slot: datetime) -> None:
    schedule = {"type": "interval", "every": 86_400, "anchor": slot.isoformat()}
    items = []
    for number, own in enumerate(fields):
        task = {"name": f"{stem}-{number}", "target": "fail", "kwargs": {"number": number}, "schedule": schedule}
        items.append(task | own)
    for first in range(0, len(items), bulk.MAX_BULK):
        bench.server.send("POST", "/tasks/bulk", {"items": items[first : first + bulk.MAX_BULK]})


def _measure_until(bench: Bench, feature: str, count: int, counted: Callable[[], int]) -> None:
    def wait() -> None:
        environment.wait(
            lambda: counted() >= count, within=TIMEOUT, missing=lambda: f"only {counted()} of {count}", every=0.5
        )

    bench.measure(feature, "server", wait, expect=BATCH, is_needed=True, is_whole_server=True)
