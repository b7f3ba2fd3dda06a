"""The rows that `manage.py loaddata` makes of a fixture: their keys, and their values in the types of the columns."""

import json
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import Any

from punctual.cli import param_types
from punctual.converters.drafts import Conversion, Problem, Unconvertible
from punctual.types import Json

APP = "django_celery_beat."
TASK = APP + "periodictask"
MODELS = ("periodictask", "periodictasks", "intervalschedule", "crontabschedule", "clockedschedule", "solarschedule")
DUMP_ADVICE = "create the file with `manage.py dumpdata django_celery_beat`"
PERIODS = ("weeks", "days", "hours", "minutes", "seconds", "milliseconds", "microseconds")

Rows = dict[tuple[str, Any], Json]
"""The fields of each object, by its model and its primary key."""


def index(objects: list[Any], conversion: Conversion) -> Rows:
    """Return the rows of django-celery-beat. Objects that are malformed or replaced are reported."""
    rows: Rows = {}
    last_keys: dict[str, int] = {}
    others = 0
    for number, object_ in enumerate(objects, 1):
        if not _is_object(object_):
            conversion.add_problem(
                f"object {number}", "it is not a fixture of django-celery-beat: it needs a model and fields"
            )
            continue
        model, fields = object_["model"].lower(), object_["fields"]
        if not model.startswith(APP):
            others += 1
            continue
        if model.removeprefix(APP) not in MODELS:
            conversion.add_problem(f"object {number}", f"django-celery-beat has no model {model}")
            continue
        key = _key(object_.get("pk"))
        if key is None and model == TASK:
            key = f"without pk (object {number})"  # nothing refers to a task, and no later one may replace it
        elif key is None:
            key = last_keys.get(model, 0) + 1  # as in an empty database
        if isinstance(key, int):
            last_keys[model] = max(key, last_keys.get(model, 0))
        if (model, key) in rows:
            _note_replaced(conversion, rows[model, key], fields, f"{model.removeprefix(APP)} {key}", number)
        rows[model, key] = fields
    if (rows or others) and not any(model == TASK for model, _ in rows):
        conversion.problems.insert(0, Problem(place="the file", reason=f"it has no periodic tasks; {DUMP_ADVICE}"))
    return rows


def _is_object(object_: Any) -> bool:
    return (
        isinstance(object_, dict) and isinstance(object_.get("model"), str) and isinstance(object_.get("fields"), dict)
    )


def _note_replaced(conversion: Conversion, earlier: Json, later: Json, row: str, number: int) -> None:
    if "name" in earlier or earlier != later:
        conversion.note(
            str(earlier.get("name", row)),
            f"object {number} has the same pk and replaces it, as in `manage.py loaddata`",
        )


def _key(value: Any) -> int | str | None:
    if value is None:
        return None
    with suppress(TypeError, ValueError):
        return _integer(value)
    return str(value)


def _integer(value: Any) -> int:
    number = int(value)
    if isinstance(value, float) and number != value:
        raise ValueError(value)
    return number


def _text(value: Any) -> str:
    if isinstance(value, dict | list):
        raise TypeError(value)
    return str(value)


def _boolean(value: Any) -> bool:
    return {"True": True, "t": True, "1": True, "False": False, "f": False, "0": False}[str(value)]


def _time(value: Any) -> Any:
    if not value:
        return value
    time = datetime.fromisoformat(value)
    return value if "T" in value else time.isoformat()  # YAML has a space there


def _period(value: Any) -> Any:
    if value not in PERIODS:
        raise ValueError(value)
    return value


def _reference(value: Any) -> Any:
    if isinstance(value, dict | list):
        raise TypeError(value)
    return _key(value)


def _json(kind: type) -> Callable[[Any], Any]:
    def parse(value: Any) -> Any:
        parsed = param_types.loads(value) if value and isinstance(value, str) else value
        if parsed and not isinstance(parsed, kind):
            raise TypeError(value)
        return parsed or kind()

    return parse


_TYPES: dict[tuple[str, ...], tuple[Callable[[Any], Any], str]] = {
    ("every", "priority", "total_run_count", "expire_seconds"): (_integer, "a whole number"),
    ("enabled", "one_off"): (_boolean, "true or false"),
    ("name", "task", "queue", "description", "timezone"): (_text, "text"),
    ("minute", "hour", "day_of_week", "day_of_month", "month_of_year"): (_text, 'text such as "*/5"'),
    ("clocked_time", "start_time", "expires", "last_run_at", "date_changed"): (
        _time,
        "a time such as 2026-12-24T18:00:00Z",
    ),
    ("period",): (_period, "days, hours, minutes, seconds or microseconds"),
    ("interval", "crontab", "clocked", "solar"): (_reference, "the pk of a schedule, which has no natural key"),
    ("args",): (_json(list), 'the text of a JSON array, such as "[1, 2]"'),
    ("kwargs", "headers"): (_json(dict), 'the text of a JSON object, such as "{}"'),
}
_COLUMNS = {name: column for names, column in _TYPES.items() for name in names}
_ARGUMENTS = ("args", "kwargs", "headers")


def typed(fields: Json) -> Json:
    """Convert values as Django does, such as "10" to 10, and leave out nulls. Raise Unconvertible for a wrong type."""
    row = {}
    for given_name, value in fields.items():
        name = str(given_name).removesuffix("_id")  # Django also finds a foreign key by the name of its column
        if value is None:
            continue
        convert, expected = _COLUMNS.get(name, (lambda same: same, ""))
        try:
            row[name] = convert(value)
        except (TypeError, ValueError, KeyError, RecursionError):
            found = "" if name in _ARGUMENTS else f", not {json.dumps(value):.60}"  # arguments may be secret
            raise Unconvertible(f"its fields are not valid: {name} must be {expected}{found}") from None
    return row
