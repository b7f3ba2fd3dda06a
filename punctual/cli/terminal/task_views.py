"""Tasks on a terminal: the list, one task, and the confirmation of a change."""

import json
import shlex
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any

from punctual.cli import field_types, output, times
from punctual.cli.terminal import cells, screen
from punctual.cli.terminal.cells import Cell, Column
from punctual.client import ENDED

Task = Mapping[str, Any]

MAIN_ARGUMENTS = {"http.request": ("method", "url"), "shell.run": ("argv",)}
"""The keyword arguments that `_call` shows."""

SUMMARIZED = (
    *("id", "name", "description", "labels", "target", "args", "kwargs", "schedule", "state", "note", "resumes_at"),
    *("skips", "next_run_at", "last_run_at", "health", "target_available", "disabled_reason", "is_also_paused"),
)
"""Fields that `show` prints in its own words. It prints the others as they are."""


def schedule(fields: Mapping[str, Any]) -> str:
    match fields:
        case {"type": "interval", "every": int() | float() as every}:
            return f"every {times.duration(every)}{' from the end' if fields.get('from_end') else ''}"
        case {"type": "once", "at": str(at)}:
            return f"once, {times.brief(at)}"
        case {"type": "now"}:
            return "once, immediately"
        case {"type": "manual"}:
            return "manual"
    return output.schedule(dict(fields))


def _obstacles(task: Task) -> list[Mapping[str, str]]:
    return list((task.get("health") or {}).get("obstacles", ()))


def status(task: Task) -> Cell:
    word = task["health"]["status"] if task.get("health") and task["state"] != "deleted" else task["state"]
    if word in {"healthy", "late"} and _obstacles(task):
        word = "cannot run"
    return Cell(word, cells.mark(word)[1])


def running_for(task: Task) -> str | None:
    """Return for how long the oldest running attempt of a task has been running."""
    since = (task.get("health") or {}).get("running_since")
    if not since:
        return None
    return times.duration(max(round((datetime.now(UTC) - datetime.fromisoformat(since)).total_seconds()), 0))


def _last_run(task: Task) -> Cell:
    if duration := running_for(task):  # later runs may have been skipped because of it
        sign, style = cells.mark("running")
        return Cell(f"{sign} running for {duration}", style)
    state = task["last_run"]["state"]
    sign, style = cells.mark(state)
    ago = times.relative(task["last_run"]["scheduled_for"])
    if state not in ENDED:
        return cells.status(state)
    return Cell(f"{sign} {state} {ago}", style, brief=f"{sign} {ago}")


def _next_run(task: Task) -> Cell | None:
    slot = task.get("next_slot")
    return cells.time(slot) if slot else None


def _details(task: Task) -> Cell:
    if task["state"] == "deleted":
        return Cell(f"deleted {times.relative(task['updated_at'])}", "dim")
    if task["state"] == "paused":
        until = f"until {times.brief(task['resumes_at'])}" if task.get("resumes_at") else None
        return Cell(", ".join(filter(None, [until, task["note"]])), "yellow")
    if obstacles := _obstacles(task):
        return Cell(obstacles[0]["message"], "red")
    if error := (task.get("health") or {}).get("error"):
        return Cell(cells.error(error), "red")
    return Cell(task["description"], "dim")


def _call(task: Task) -> str:
    match task["target"], task["kwargs"]:
        case "http.request", {"url": str(url)}:
            return f"{task['kwargs'].get('method', 'GET')} {url}"
        case "shell.run", {"call": {"function": str(function)}}:
            return function
        case "shell.run", {"argv": list(argv)}:
            return shlex.join(map(str, argv))
        case "upstream.wait", {"tasks": list(tasks)}:
            return f"wait for {', '.join(map(str, tasks))}"
    return str(task["target"])


COLUMNS = {
    "id": Column("id"),
    "name": Column("name", "cut middle"),
    "health": Column(status, "keep"),
    "last run": Column(_last_run, "keep"),
    "next run": Column(_next_run, "keep"),
    "schedule": Column(lambda task: schedule(task["schedule"]), "cut"),
    "details": Column(_details, "cut", is_optional=True),
    "calls": Column(_call, "cut", is_optional=True),
}


def _title(task: Task) -> list[Cell]:
    id_ = Cell(cells.short_id(task["id"]), "cyan")
    return [Cell(task["name"], "bold"), id_] if task["name"] else [id_]


def _summary(task: Task) -> dict[str, Any]:
    slot = task.get("next_slot")
    return {
        "Calls": _call(task),
        "Schedule": schedule(task["schedule"]),
        "In words": task.get("in_words"),
        "Next run": slot and times.exact(slot),
        **_pause(task),
        "Skips": [times.brief(skip["slot"]) for skip in task.get("skips", ())],
    }


def _pause(task: Task) -> dict[str, Any]:
    if task["state"] != "paused":
        return {}
    until = times.exact(task["resumes_at"]) if task.get("resumes_at") else "it is resumed"
    if task.get("disabled_reason"):
        until = "its entry is enabled and any pause has ended"
    return {"Paused": Cell(f"until {until}", "yellow"), "Note": task["note"]}


def changed(verb: str, task: Task, names: Collection[str] = ()) -> None:
    """Confirm a change, and show when the task runs next. `names` are further fields to show."""
    values = {**task, **_settings(task)}
    further = {name: values.get(name) for name in names if name not in {"name", "target", "schedule"}}
    further |= {name: times.exact(str(value)) for name, value in further.items() if cells.is_time(name, value)}
    screen.done(verb, *_title(task))
    screen.fields(_summary(task) | further)


def created(task: Task) -> None:
    changed("Created task", task)
    id_ = cells.short_id(task["id"])
    if task["schedule"]["type"] == "now":
        screen.hint(f"To watch it: punctual runs output {id_} --follow")
    elif task["schedule"]["type"] != "after":
        screen.hint(f"To try it now: punctual tasks run {id_} --follow")
    elif task["schedule"].get("on") != "failed":  # a run by hand would get no result of its predecessor
        screen.hint(f"To try it now, run its upstream task: punctual tasks run {shlex.quote(task['schedule']['task'])}")


def deleted(task: Task) -> None:
    screen.done("Deleted task", *_title(task))
    screen.hint(f"To undo this: punctual tasks restore {cells.short_id(task['id'])}")


def show(task: Task) -> None:
    screen.line(*_title(task), cells.status(status(task).value))
    if task["description"]:
        screen.line(task["description"])
    screen.line()
    main = MAIN_ARGUMENTS.get(task["target"], ()) if _call(task) != task["target"] else ()
    if task["target"] == "shell.run" and task["kwargs"].get("call"):  # `_call` does not show its Python
        main = ()
    kwargs = {name: value for name, value in task["kwargs"].items() if name not in main}
    arguments = {"Args": task["args"] and json.dumps(task["args"], ensure_ascii=False), "Kwargs": kwargs}
    labels = [f"{key}:{value}" for key, value in task["labels"].items()]
    screen.fields({"Calls": None} | arguments | _summary(task) | _results(task) | {"Labels": labels, "ID": task["id"]})
    screen.section("Settings")
    screen.item(_settings(task))


def _results(task: Task) -> dict[str, Any]:
    health = task.get("health") or {}
    results: dict[str, Any] = {}
    if obstacles := _obstacles(task):
        results["Cannot run"] = Cell(" ".join(each["message"] for each in obstacles), "red")
        results["Remedy"] = " ".join(each["remedy"] for each in obstacles)
    if duration := running_for(task):
        results["Running"] = Cell(f"for {duration}: run {cells.short_id(health['running_id'])}", "cyan")
    if health.get("since"):
        results["Problem since"] = times.exact(health["since"])
    if health.get("error"):
        results["Error"] = Cell(cells.error(health["error"]), "red")
        results["Failed run"] = Cell(cells.short_id(health["run_id"]), "cyan")
    if health.get("last_success_at"):
        results["Last success"] = times.exact(health["last_success_at"])
    return results


def _settings(task: Task) -> dict[str, Any]:
    settings = {name: value for name, value in task.items() if name not in (*SUMMARIZED, "next_slot")}
    for name in ("timeout", "expires", "jitter"):
        settings[name] = times.duration(task[name]) if task.get(name) else None
    for name in ("retry", "catchup"):
        policy = {field: value for field, value in _with_units(task, name).items() if value is not None}
        settings[name] = ", ".join(f"{field} {output.cell(value)}" for field, value in policy.items())
    if task.get("notify"):
        settings["notify"] = _with_units(task, "notify")
    return settings


def _with_units(task: Task, name: str) -> dict[str, Any]:
    """Return a policy of a task, with its durations as options accept them."""
    policy = dict(task.get(name, {}))
    for field, value in policy.items():
        if value and f"{name}.{field}" in field_types.DURATIONS:
            policy[field] = times.duration(value)
    return policy
