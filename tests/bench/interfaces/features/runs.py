"""Reading runs and their output, and backfills."""

import json

from bench import scale
from bench.interfaces.bench import Bench, unique
from bench.interfaces.population import BUSY_TASK, OTHER_TASK, PLAIN_TASK, days_ago
from bench.interfaces.rows import BATCH, SUMMARY


def lists(bench: Bench) -> None:
    plain, busy = map(bench.server.task_id, (PLAIN_TASK, BUSY_TASK))
    bench.rest_and_page("list runs", "/runs")
    bench.client("list runs", lambda client: next(client.runs()))
    bench.cli("list runs", "runs", "list")
    bench.cli("list 2,000 runs", "runs", "list", "--limit", 2000, expect=BATCH)
    bench.rest_and_page("failed runs", "/runs?state=failed")
    bench.rest_and_page("failed runs, 90 days", f"/runs?state=failed&since={days_ago(90)}")
    bench.rest_and_page("cancelled runs, 90 days", f"/runs?state=cancelled&since={days_ago(90)}")
    bench.rest_and_page("running runs", "/runs?state=running")
    bench.rest_and_page("runs of a task", f"/runs?task_id={busy}")
    bench.rest_and_page("failed runs of a task", f"/runs?task_id={plain}&state=failed")
    bench.rest_and_page("failed runs of a busy task", f"/runs?task_id={busy}&state=failed")
    bench.rest_and_page("runs, deep page", f"/runs?until={days_ago(80)}")
    bench.page("runs by name", f"/runs?q={OTHER_TASK}")
    bench.page("runs by name, 7 days", f"/runs?q={OTHER_TASK}&since={days_ago(7)}")
    bench.page("runs by name, 90 days", f"/runs?q={OTHER_TASK}&since={days_ago(90)}")
    bench.page("runs by a wrong name, 90 days", f"/runs?q=nosuch&since={days_ago(90)}")
    bench.page("runs by target, 90 days", f"/runs?target=talk&since={days_ago(90)}")

    [failed] = bench.server.select("SELECT id::text FROM runs WHERE state = 'failed' AND task_id = %s LIMIT 1", busy)
    bench.rest_and_page("one run", f"/runs/{failed}")
    bench.cli("one run", "runs", "show", failed[:8])
    bench.celery("one run", "get_run", lambda: {"run": failed})

    bench.rest("statistics", "/stats")
    bench.cli("statistics", "stats")
    bench.rest("statistics, 89 days", f"/stats?since={days_ago(89)}")
    bench.rest("statistics of a busy task, 89 days", f"/stats?task_id={busy}&since={days_ago(89)}", expect=SUMMARY)
    bench.rest("preview of a bulk retry", "/runs/bulk/retry?dry_run=1", {"since": days_ago(90)}, expect=SUMMARY)
    bench.cli("preview of a bulk retry", "runs", "retry", "--since", "90d", "--dry-run", expect=SUMMARY)


def output(bench: Bench) -> None:
    server, name = bench.server, unique("talk")
    task = server.send("POST", "/tasks", {"name": name, "target": "talk", "schedule": {"type": "manual"}})["id"]
    run = server.client.run_task(task)["id"]
    server.client.wait_for_run(run)
    bench.rest("large output", f"/runs/{run}/output")
    bench.page("large output", f"/runs/{run}")
    bench.client("large output", lambda client: list(client.output(run)))
    bench.cli("large output", "runs", "output", run)
    slowly = json.dumps({"lines": scale.count(500), "pause": 0.01})
    bench.cli("follow for 5 s", "tasks", "run", task, "--kwargs", slowly, "--follow", expect=BATCH)
    server.repeat("delete", q=name)


def backfill(bench: Bench) -> None:
    server, name = bench.server, unique("backfill")
    schedule = {"type": "interval", "every": 86_400, "anchor": days_ago(2000.5)}
    task = server.send("POST", "/tasks", {"name": name, "target": "work", "schedule": schedule})["id"]
    period = {"since": days_ago(365), "until": days_ago(0)}
    bench.rest("preview of a backfill of 365", f"/tasks/{task}/backfill?dry_run=1", period)
    bench.cli("preview of a backfill of 365", "tasks", "backfill", task, "--since", "365d", "--dry-run")
    bench.rest("backfill of 365", f"/tasks/{task}/backfill", period, expect=BATCH)
    server.send("POST", "/runs/bulk/cancel", {"task_id": task})
    server.repeat("delete", q=name)
