"""Reading tasks."""

from bench.interfaces.bench import Bench
from bench.interfaces.population import AWAITED_TASK, BUSY_TASK, OTHER_TASK, PLAIN_TASK
from bench.interfaces.rows import LINEAR

FILTERS = {
    "search, rare word": f"search={OTHER_TASK}",
    "search, common word": "search=nightly",
    "search, two letters": "search=zq",
    "filter by text": "q=job21",
    "filter by label": "label=team:crm",
    "filter by target": "target=shell.run",
    "filter by failing": "health=failing",
    "filter by healthy": "health=healthy",
}


def lists(bench: Bench) -> None:
    bench.page("overview", "/?period=24h")
    bench.page("overview, 7 days", "/?period=7d")
    bench.rest_and_page("list tasks", "/tasks")
    bench.client("list tasks", lambda client: next(client.tasks()))
    bench.cli("list tasks", "tasks", "list")
    for feature, query in FILTERS.items():
        bench.rest_and_page(feature, f"/tasks?{query}")
    bench.cli("search, rare word", "tasks", "list", "--search", OTHER_TASK)
    bench.page("list tasks by next run", "/tasks?order=next")
    bench.page("deleted tasks", "/tasks/deleted")
    bench.client("list all tasks", lambda client: list(client.tasks()), expect=LINEAR)
    bench.cli("list all tasks", "tasks", "list", "--all", expect=LINEAR)
    bench.rest("export", "/tasks/export", warms_up=False, expect=LINEAR)
    bench.cli("export", "export", expect=LINEAR)
    bench.cli("export as YAML", "export", "--yaml", expect=LINEAR)


def pages(bench: Bench) -> None:
    plain, awaited, busy = map(bench.server.task_id, (PLAIN_TASK, AWAITED_TASK, BUSY_TASK))
    bench.rest_and_page("one task", f"/tasks/{plain}")
    bench.client("one task", lambda client: client.get_task(PLAIN_TASK))
    bench.cli("one task", "tasks", "show", PLAIN_TASK)
    bench.celery("one task", "get_task", lambda: {"task": PLAIN_TASK})
    bench.rest_and_page("task with a long history", f"/tasks/{busy}")
    bench.page("task in a pipeline", f"/tasks/{awaited}")
    bench.page("pipeline grid", f"/tasks/{awaited}/pipeline")
    bench.page("form of a new task", "/tasks/new")
    bench.page("form of a task", f"/tasks/{plain}/edit")
    bench.page("changes of a task", f"/tasks/{plain}/changes")
    bench.rest("upcoming runs", f"/tasks/{plain}/upcoming")
