"""`punctual export --yaml`: a short file for `apply`, with the predecessors, calendars and limits of its tasks."""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import yaml

from punctual import _time_limits, chain_order, schedule_types
from punctual.cli import field_types, output, times
from punctual.cli.commands.files import applied_states
from punctual.cli.console import Console
from punctual.cli.errors import clean, clean_json
from punctual.cli.importers import yaml_tasks
from punctual.text import masks
from punctual.types import Json

SECRET_FIELDS = ("args", "kwargs", "message_headers", "notify")

DEFAULT_WINDOW = 86_400
"""The `catchup.window` that the server gives to a recurring task."""

DEFERRED_CALL_LABEL = ("source", "apply_async")

LIST_WIDTH = 80
"""A list with fewer characters is written on one line."""

MAX_WIDTH = 2**31 - 1
"""The largest line width that libyaml accepts, so that no text is folded."""

_WITH_PARTS = {path.partition(".")[0] for each in field_types.DEFAULTS.values() for path in each if "." in path}


def lines(console: Console, exported: Iterable[Json]) -> Iterator[str]:
    """Yield the file, one or more lines at a time. Print a note for everything that matters before applying it."""
    tasks: dict[str, Json] = {}
    for task in exported:
        if DEFERRED_CALL_LABEL in task["labels"].items():
            console.say(f"not exported: {task['name']}: It is a deferred call of an app.")
        elif tasks.setdefault(task["name"], task) is not task:
            console.say(f"not exported: {task['name']}: Another task has its name.")
    _add_predecessors(console, tasks)
    if owners := sorted({task["labels"]["owner"] for task in tasks.values() if "owner" in task["labels"]}):
        console.say(f"note: `apply` changes a task with an owner only with that --owner: {', '.join(owners)}")
    entries = [*_calendars(console, tasks.values()), *_limits(console, tasks.values())]
    order = chain_order.predecessors_first({name: task["schedule"].get("task") for name, task in tasks.items()})
    for name in applied_states.find_disabled(console.api) & tasks.keys():
        tasks[name]["state"] = "paused"
    entries += [_short_task(tasks[name]) for name in dict.fromkeys([*order, *tasks])]
    if not entries:
        yield "[]"
    for position, entry in enumerate(entries):
        if position:
            yield ""
        yield from _secret_comments(console, entry)
        yield clean_json(dump(entry)).removesuffix("\n")


def dump(entry: Json) -> str:
    """Return an entry as the item of a list."""
    text = _dump_with(_FastDumper, entry)
    if "\\U" in text:  # libyaml escapes emoji
        text = _dump_with(_Dumper, entry)
    return text


def _dump_with(dumper: type[yaml.SafeDumper], entry: Json) -> str:
    return yaml.dump([entry], Dumper=dumper, sort_keys=False, allow_unicode=True, width=MAX_WIDTH)


def _add_predecessors(console: Console, tasks: dict[str, Json]) -> None:
    """Add the predecessors that the filters left out, unless they are declared elsewhere."""
    followers = list(tasks.values())
    for follower in followers:  # the list grows meanwhile
        name = follower["schedule"].get("task")
        if name is None or name in tasks:
            continue
        found = _find_masked(console, name)
        if found and _owner(found) in {None, _owner(follower)}:
            tasks[name] = found
            followers.append(tasks[name])
            console.say(f"note: {name} is included, because {follower['name']} follows it")
        else:
            console.say(f"note: {name} is not included, and must exist, because {follower['name']} follows it")


def _find_masked(console: Console, name: str) -> Json | None:
    """Return a task as the export has it, because the other routes show its secrets to some keys."""
    similar: list[Json] = [json.loads(line) for line in console.api.lines("/tasks/export", {"q": name})]
    return next((task for task in similar if task["name"] == name), None)


def _owner(task: Mapping[str, Any]) -> Any:
    return task["labels"].get("owner")


def _calendars(console: Console, tasks: Iterable[Json]) -> Iterator[Json]:
    for name in sorted({task["schedule"].get("calendar") for task in tasks} - {None}):
        yield _entry("calendar", console.api.get_calendar(name))


def _limits(console: Console, tasks: Iterable[Json]) -> Iterator[Json]:
    """Yield the limits of these tasks. Remove deleted limits from the tasks, because `apply` would reject them."""
    limited = [task for task in tasks if task["limit"]]
    limits = {limit["name"]: limit for limit in console.api.get("/limits")["items"]} if limited else {}
    for name in sorted({task["limit"] for task in limited} & limits.keys()):
        yield _entry("limit", limits[name])
    for task in limited:
        if task["limit"] not in limits:
            console.say(f"note: {task['name']}: its limit {task['limit']} no longer exists, and is left out")
            task["limit"] = None


def _entry(kind: str, item: Mapping[str, Any]) -> Json:
    defaults = field_types.DEFAULTS[kind]
    definition = {name: item[name] for name in defaults if name in item}
    return {"kind": kind, "name": item["name"]} | _short(definition, defaults)


def _short_task(task: Json) -> Json:
    defaults = field_types.DEFAULTS["task"] | {"retry.celery_retries": task["retry"].get("celery_retries")}
    defaults["catchup.policy"] = schedule_types.default_catchup(task["schedule"], task["overlap"])
    if not schedule_types.of(task["schedule"]).is_one_time:
        defaults = defaults | {"catchup.window": DEFAULT_WINDOW}
    if task["target"] in _time_limits.WITHOUT_OPTIONS:
        # the default of a wait depends on its chain
        defaults = defaults | {"timeout": None if task["target"] == "upstream.wait" else _time_limits.DEFAULT_TIMEOUT}
    elif not defaults["retry.celery_retries"]:  # a new task without `max_attempts` would get them
        defaults = defaults | {"retry.max_attempts": None}
    # the database sorts the keys by their length
    schedule = {name: task["schedule"][name] for name in ("type", "expression", "rule") if name in task["schedule"]}
    return _short(task | {"schedule": schedule | task["schedule"]}, defaults)


def _short(fields: Json, defaults: Json, prefix: str = "") -> Json:
    """Leave out the fields that have their default, and write durations with units."""
    short = {}
    for name, value in fields.items():
        path = prefix + name
        has_parts = isinstance(value, dict) and path in _WITH_PARTS
        shown = _short(value, defaults, f"{path}.") if has_parts else value
        if path in defaults and shown == defaults[path]:
            continue
        is_duration = path in field_types.DURATIONS or path == "schedule.every"
        short[name] = times.duration(value) if is_duration and isinstance(value, int) and value else shown
    return short


def _secret_comments(console: Console, entry: Json) -> Iterator[str]:
    """Name the masked values above their task."""
    fields = {name: entry[name] for name in SECRET_FIELDS if name in entry}
    if masked := [path for path, text in _texts(fields, "") if masks.MASK in text]:
        console.say(f"note: {entry['name']}: masked: {output.cell(masked)}")
        yield clean(f"# Masked: {', '.join(masked)}. `apply` keeps the stored values; a new task needs the real ones.")


def _texts(value: Any, path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, dict | list):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _texts(inner, f"{path}.{key}" if path else str(key))


class _Representer(yaml.representer.SafeRepresenter):
    """Write lists of plain values on one line, and texts with several lines as blocks."""

    def ignore_aliases(self, _data: Any) -> bool:
        return True


class _Dumper(yaml.SafeDumper, _Representer):
    pass


class _FastDumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper), _Representer):  # type: ignore[misc]
    """Uses libyaml, if PyYAML was built with it."""


def _represent_text(dumper: _Representer, text: str) -> yaml.ScalarNode:
    style = None
    if not text.replace("\n", "").isprintable():
        style = '"'  # only this style has escapes
    elif yaml_tasks.EXPONENT.fullmatch(text):
        style = "'"
    elif "\n" in text:
        # a block that ends with an empty line would also take the one between two entries
        style = "|" if text.strip() and not text.endswith("\n\n") else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)


def _represent_list(dumper: _Representer, items: list[Any]) -> yaml.SequenceNode:
    is_short = len(str(items)) < LIST_WIDTH and not any(isinstance(item, dict | list) for item in items)
    return dumper.represent_sequence("tag:yaml.org,2002:seq", items, flow_style=is_short)


_Representer.add_representer(str, _represent_text)
_Representer.add_representer(list, _represent_list)
