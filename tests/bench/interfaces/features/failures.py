"""Many tasks that fail together, and their alerts."""

import time
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta

import httpx

from app.tasks import bulk
from bench import environment, scale, usage
from bench.interfaces.bench import Bench, unique
from bench.interfaces.population import Fields
from bench.interfaces.rows import BATCH
from deploy.local import supervisor

CREATED_PER_SECOND = 150
"""The rate at which even a busy machine creates tasks. It decides how far ahead their slot is."""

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
    fields = [{"notify": {"webhook": f"{url}/0/0?task={stem}-{number}"}} for number in range(count)]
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
    bench.rest("/metrics", f"{server.url}/metrics")
    bench.rest("preview of a retry", "/runs/bulk/retry?dry_run=1", since)
    bench.rest("retry", "/runs/bulk/retry", since | {"per_second": 1}, expect=BATCH, is_needed=True)
    bench.rest("cancel the retries", "/runs/bulk/cancel", since, expect=BATCH, is_needed=True)
    server.repeat("delete", q=stem)


def _schedule_failures(bench: Bench, stem: str, fields: Sequence[Fields]) -> None:
    """Create tasks that fail at the same slot. Return shortly before it, when the beats begin to prepare it."""
    slot = datetime.now(UTC) + timedelta(seconds=usage.LEAD + 3 + len(fields) / CREATED_PER_SECOND)
    schedule = {"type": "interval", "every": 86_400, "anchor": slot.isoformat()}
    items = []
    for number, own in enumerate(fields):
        task = {"name": f"{stem}-{number}", "target": "fail", "kwargs": {"number": number}, "schedule": schedule}
        items.append(task | own)
    for first in range(0, len(items), bulk.MAX_BULK):
        bench.server.send("POST", "/tasks/bulk", {"items": items[first : first + bulk.MAX_BULK]})
    seconds_left = slot.timestamp() - time.time()
    if seconds_left < 0:
        bench.server.repeat("delete", q=stem)
        raise environment.NotReached(f"the last tasks were created {-seconds_left:.0f} s after their slot")
    time.sleep(max(0.0, seconds_left - usage.LEAD))


def _measure_until(bench: Bench, feature: str, count: int, counted: Callable[[], int]) -> None:
    def wait() -> None:
        environment.wait(
            lambda: counted() >= count, within=TIMEOUT, missing=lambda: f"only {counted()} of {count}", every=0.5
        )

    bench.measure(feature, "server", wait, expect=BATCH, is_needed=True, is_whole_server=True)
