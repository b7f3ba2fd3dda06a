"""Creating, changing, importing, pausing and deleting tasks."""

from functools import partial

import yaml

from bench import scale
from bench.interfaces import population
from bench.interfaces.bench import Bench, unique
from bench.interfaces.population import AWAITED_TASK, OTHER_TASK, PLAIN_TASK, Fields
from bench.interfaces.rows import BATCH, LINEAR

BULK = scale.count(1_000)
CRONTAB_LINES = scale.count(300)

NEW = "new"
"""The beginning of the names of tasks that are deleted at the end of their group."""

FIRST_FILE_BLOCK = 900_000
"""Blocks from this number on are in no installation."""


def saves(bench: Bench) -> None:
    server = bench.server
    plain, awaited = map(server.task_id, (PLAIN_TASK, AWAITED_TASK))
    server.send("POST", "/tasks", _new_task())  # the first save imports modules
    bench.rest("create one", "/tasks", _new_task())
    bench.client("create one", lambda client: client.create_task(_new_task()))
    bench.cli("create one", "tasks", "create", "--name", unique(NEW), "--target", "work", "--cron", population.cron())
    command = {"name": unique(NEW), "what": "command", "command": "/bin/true", "kind": "manual", "save": "yes"}
    bench.form("create one", "/tasks/new", bench.task_form | command, check=partial(_unsaved, bench, command["name"]))
    bench.celery("create one", "create_task", _new_task)
    bench.rest("create one, dry run", "/tasks?dry_run=1", _new_task())
    bench.rest("create a wait", "/tasks", _new_task() | population.wait_for(PLAIN_TASK, OTHER_TASK))

    bench.rest("save an awaited task", f"/tasks/{awaited}", _change(), "PATCH")
    bench.client("save an awaited task", lambda client: client.change_task(awaited, _change()))
    bench.cli("save an awaited task", "tasks", "change", AWAITED_TASK, "--description", unique("text"))
    bench.celery("save an awaited task", "change_task", lambda: {"task": awaited, **_change()})

    bench.rest("pause one", f"/tasks/{awaited}/pause", {}, is_needed=True)
    bench.rest("resume one", f"/tasks/{awaited}/resume", {}, is_needed=True)
    bench.form("pause one", f"/tasks/{awaited}/pause", {"note": ""}, is_needed=True)
    bench.form("resume one", f"/tasks/{awaited}/resume", {"from": "now"}, is_needed=True)

    bench.rest("run now", f"/tasks/{plain}/run", {})
    bench.client("run now", lambda client: client.run_task(plain))
    bench.cli("run now", "tasks", "run", PLAIN_TASK, "--wait")
    bench.celery("run now", "run_task", lambda: {"task": plain})
    server.repeat("delete", q=f"{NEW}-")


def bulk(bench: Bench) -> None:
    selected = {"q": f"{NEW}-"}
    items = [_new_task() for _ in range(BULK)]
    bench.rest("bulk create 1,000", "/tasks/bulk", {"items": items}, expect=BATCH, is_needed=True)
    bench.rest("bulk pause 1,000", "/tasks/bulk/pause", selected, expect=BATCH, is_needed=True)
    bench.rest("bulk resume 1,000", "/tasks/bulk/resume", selected, expect=BATCH)
    bench.rest("bulk delete 1,000", "/tasks/bulk/delete", selected, expect=BATCH)
    bench.server.repeat("delete", **selected)
    bench.client("bulk create 1,000", lambda client: client.create_tasks(items), expect=BATCH)
    bench.server.repeat("delete", **selected)


def files(bench: Bench) -> None:
    owner = unique("owner")
    delete_all = partial(bench.server.repeat, "delete", label=[f"owner:{owner}"])
    items = []
    for number in range(FIRST_FILE_BLOCK, FIRST_FILE_BLOCK + 10):
        items += [task | {"labels": {}} for task in population.block(number)]
    apply = ["apply", bench.file("tasks.yaml", yaml.safe_dump(items)), "--owner", owner]
    bench.cli("apply 300 tasks", *apply, expect=BATCH, is_needed=True)
    bench.cli("apply 300 tasks again", *apply, expect=BATCH)
    bench.rest("apply 300 tasks again", "/tasks/import", {"items": items, "owner": owner}, expect=BATCH)
    bench.client("apply 300 tasks again", lambda client: client.import_tasks(items, owner=owner), expect=BATCH)
    bench.cli("apply 300 tasks, check", *apply, "--check", expect=BATCH)
    delete_all()

    lines = [f"{population.cron(n)} /bin/echo {owner} {n} >/dev/null 2>&1\n" for n in range(CRONTAB_LINES)]
    crontab = bench.file("crontab", "".join(lines))
    words = ["import", crontab, "--from", "crontab", "--timezone", "UTC", "--owner", owner]
    bench.cli("import 300 crontab lines", *words, expect=BATCH, is_needed=True)
    bench.cli("import 300 crontab lines again", *words, expect=BATCH)
    delete_all()
    bench.cli("import 300 crontab lines with a prefix", *words, "--prefix", f"{owner}-", expect=BATCH)
    delete_all()


def maintenance(bench: Bench) -> None:
    pausing = {"expect": LINEAR, "is_needed": True, "check": partial(_not_paused, bench)}
    resuming = {"expect": LINEAR, "check": partial(_not_resumed, bench)}
    bench.cli("pause all", "tasks", "pause", "--all", "--note", "cli", "--yes", **pausing)
    bench.page("overview in a maintenance", "/?period=24h")
    bench.page("list tasks in a maintenance", "/tasks")
    bench.cli("resume all", "tasks", "resume", "--note", "cli", "--yes", **resuming)
    bench.server.repeat("resume", note="cli")
    bench.form("pause all", "/tasks/pause-all", {"note": "page"}, **pausing)
    bench.form("resume all", "/tasks/resume-all?maintenance=page", {"from": "now"}, **resuming)
    bench.server.repeat("resume", note="page")


def _new_task() -> Fields:
    return {"name": unique(NEW), "target": "work", "schedule": population.daily()}


def _change() -> Fields:
    return {"description": unique("text")}


def _unsaved(bench: Bench, name: str) -> str:
    return "" if bench.server.select("SELECT id FROM tasks WHERE name = %s", name) else "the task was not saved"


def _not_paused(bench: Bench) -> str:
    return _left_in_state(bench, "active")


def _not_resumed(bench: Bench) -> str:
    return _left_in_state(bench, "paused")


def _left_in_state(bench: Bench, state: str) -> str:
    count = sum(bench.server.select("SELECT count(*) FROM tasks WHERE labels ? 'team' AND state = %s", state))
    return f"{count:,} tasks are still {state}" if count else ""
