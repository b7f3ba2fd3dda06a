"""Large pipelines."""

import time
from collections.abc import Callable, Sequence

from app.pipelines import awaited
from app.tasks.actions import bulk
from app.tasks.timing import chains
from bench import environment, scale
from bench.interfaces import population
from bench.interfaces.bench import Bench, unique
from bench.interfaces.features import system
from bench.interfaces.population import Fields, after, daily, wait_for
from bench.interfaces.rows import BATCH, LINEAR, SUMMARY

Shape = Callable[[Sequence[str]], list[Fields]]
"""Takes the names of a pipeline's tasks, and returns the fields of as many tasks or fewer."""

TASKS_PER_SIZE = 10

_PAST_SLOTS = """
    SELECT id, name, target, queue, ago,
        date_trunc('day', now(), 'UTC') + interval '{at}' - ago * interval '1 day' AS at
    FROM tasks, generate_series(1, 15) AS ago WHERE labels ->> 'owner' = '{owner}'
"""


def _chain(names: Sequence[str]) -> list[Fields]:
    return [{"schedule": daily()}, *({"schedule": after(name)} for name in names[:-1])]


def _fan(names: Sequence[str]) -> list[Fields]:
    return [{"schedule": daily()}, *({"schedule": after(names[0])} for _ in names[1:])]


def _waits_for_one_task(names: Sequence[str]) -> list[Fields]:
    tasks: list[Fields] = [{"schedule": daily()}]
    for name in names[1:-1:2]:
        tasks += [{"schedule": daily()}, {"schedule": after(name), **wait_for(names[0], name)}]
    return tasks


def _wait_with_many_inputs(names: Sequence[str]) -> list[Fields]:
    inputs = names[:-1][: awaited.MAX_TASKS]
    return [*({"schedule": daily()} for _ in inputs), {"schedule": after(names[0]), **wait_for(*inputs)}]


SHAPES: dict[str, Shape] = {
    "chain": _chain,
    "fan": _fan,
    "waits for one task": _waits_for_one_task,
    "wait with many inputs": _wait_with_many_inputs,
}


def shapes(bench: Bench) -> None:
    """Measure pipelines that grow with the size."""
    for title, shape in SHAPES.items():
        bench.prefix = f"{title}: "
        owner = unique("pipeline")
        owned = {"label": [f"owner:{owner}"]}
        items = _create(bench, owner, shape, bench.size * TASKS_PER_SIZE)
        first, last = bench.server.task_id(items[0]["name"]), bench.server.task_id(items[-1]["name"])
        bench.rest("apply again", "/tasks/import", {"items": items, "owner": owner}, expect=LINEAR)
        for place, task in (("first", first), ("last", last)):
            bench.page(f"page of the {place} task", f"/tasks/{task}", expect=SUMMARY)
            bench.page(f"grid of the {place} task", f"/tasks/{task}/pipeline", expect=SUMMARY)
            bench.rest(f"save the {place} task", f"/tasks/{task}", {"description": "new"}, "PATCH", expect=SUMMARY)
        bench.page("list", f"/tasks?label=owner:{owner}", expect=SUMMARY)
        bench.rest("pause the first task", f"/tasks/{first}/pause", {}, expect=SUMMARY)
        bench.rest("delete all", "/tasks/bulk/delete", owned, expect=LINEAR)
        bench.server.repeat("delete", **owned)


def polls(bench: Bench) -> None:
    """Measure functions that read their last success, first without one, and then with nothing to do."""
    bench.prefix = "100 polls: "
    stem = unique("poll")
    items = [{"name": f"{stem}-{number}", "target": "poll", "schedule": daily()} for number in range(scale.count(100))]
    ids = [task["id"] for task in bench.server.send("POST", "/tasks/bulk", {"items": items})["items"]]
    for feature, state in (("first run", "succeeded"), ("skip", "skipped")):
        run_until(bench, feature, ids, ids, state)
    bench.page("page of a task", f"/tasks/{ids[0]}")
    bench.server.repeat("delete", q=stem)


def repairs(bench: Bench) -> None:
    """Measure waits that have timed out, before and after the repair of their input."""
    bench.prefix = "100 timed-out waits: "
    server, stem = bench.server, unique("repair")
    first = server.send("POST", "/tasks", {"name": stem, "target": "work", "schedule": daily()})
    fields = {"schedule": daily(), "timeout": 5, **wait_for(stem)}
    items = [{"name": f"{stem}-{number}", **fields} for number in range(scale.count(100))]
    ids = [task["id"] for task in server.send("POST", "/tasks/bulk", {"items": items})["items"]]
    run_until(bench, "time out", ids, ids, "failed")
    bench.measure("idle for 10 s", "server", lambda: time.sleep(10), expect=BATCH, is_whole_server=True)
    run_until(bench, "continue after a repair", [first["id"]], ids, "succeeded")
    server.repeat("delete", q=stem)


def run_until(bench: Bench, feature: str, started: Sequence[str], awaited_ids: Sequence[str], state: str) -> None:
    """Measure the manual runs of some tasks, until each of the awaited tasks has a run in this state."""
    query = "SELECT DISTINCT task_id FROM runs WHERE task_id = ANY (CAST(%s AS uuid[])) AND state = %s"

    def run() -> None:
        for task_id in started:
            bench.server.send("POST", f"/tasks/{task_id}/run", {})
        environment.wait(
            lambda: len(bench.server.select(query, awaited_ids, state)) == len(awaited_ids),
            within=120,
            missing=lambda: f"not all runs are {state}",
            every=0.5,
        )

    bench.measure(feature, "server", run, expect=BATCH, is_needed=True, is_whole_server=True)


def longest_chain(bench: Bench) -> None:
    bench.prefix = "chain of 5,000: "
    owner = unique("pipeline")
    names = [item["name"] for item in _create(bench, owner, _chain, scale.count(chains.MAX_LENGTH))]
    system.forecasts(bench)
    bench.page("page of the first task", f"/tasks/{bench.server.task_id(names[0])}")
    bench.page("page of the last task", f"/tasks/{bench.server.task_id(names[-1])}")
    wait = {"name": f"{owner}-wait", "schedule": daily(), **wait_for(*names[-awaited.MAX_TASKS :])}
    bench.rest("save a wait for the last 100 tasks", "/tasks", wait)
    bench.server.repeat("delete", q=wait["name"])
    bench.measure("delete all", "REST", lambda: bench.server.repeat("delete", q=owner), expect=BATCH, is_needed=True)


def _create(bench: Bench, owner: str, shape: Shape, count: int) -> list[Fields]:
    """Create a pipeline with the runs of 15 days, and return its tasks."""
    names = [f"{owner}-{number}" for number in range(count)]
    items = [{"name": name, "target": "work"} | fields for name, fields in zip(names, shape(names), strict=False)]
    for first in range(0, len(items), bulk.MAX_BULK):
        bench.server.send("POST", "/tasks/import", {"items": items[first : first + bulk.MAX_BULK], "owner": owner})
    for database in bench.server.databases:
        population.insert_runs(database, _PAST_SLOTS.format(at=population.time_of_day(), owner=owner))
    return items
