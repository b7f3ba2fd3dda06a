"""Names that fields of responses had in earlier releases, see docs/reference/deprecated.md."""

from collections.abc import Callable
from typing import Any

import marshmallow as ma

from app.schemas import Schema

Json = dict[str, Any]

_WORK, _LONGEST, _SHARE = {"work": "work_seconds"}, {"longest": "max_wait_seconds"}, {"share": "utilization"}

OLD_NAMES = {
    "Incident": {"count": "occurrences", "last_at": "last_seen_at", "ending": "resolution"},
    "Stats": {"in_time": "on_time_ratio"},
    "Imported": {"added": "created", "changed": "updated", "left": "unchanged"},
    "Cluster": {"set_aside": "problems"},
    "Outlook": {
        "unknown": "unknown_duration_ratio",
        "missing": "skipped_tasks",
        "confined": "restricted",
        "late": "late_periods",
    },
    "LatePeriod": {"over": "excess_seconds", "mends": "enough_processes"} | _LONGEST,
    "QueueOutlook": _WORK | _LONGEST | _SHARE,
    "ByMinute": _WORK | _LONGEST,
    "Cause": _WORK,
    "Figures": _LONGEST | _SHARE,
    "Effect": _WORK,
}
"""For each schema, the old fields and the present ones whose values they repeat."""

ENDINGS = {"recovered": "well", "expired": "over", "task_deleted": "deleted", None: None}
SET_ASIDE = {"tasks": "paused_tasks", "queues": "undeclared_queues", "entries": "invalid_entries"}
MENDS = ("processes", "jitter", "minutes")

CONVERSIONS: dict[str, Callable[[Any], Any]] = {
    "ending": lambda resolution: ENDINGS.get(resolution, "over"),
    "set_aside": lambda problems: {old: problems[new] for old, new in SET_ASIDE.items()},
    "mends": lambda processes: dict.fromkeys(MENDS) | {"processes": processes},
}
"""Old fields whose values have another form."""


class WithOldFields(Schema):
    """The base of the schemas in OLD_NAMES."""

    @ma.post_dump
    def _add_old_fields(self, data: Json, **_: Any) -> Json:
        for old, new in OLD_NAMES[type(self).__name__.removesuffix("Schema")].items():
            data[old] = CONVERSIONS[old](data[new]) if old in CONVERSIONS else data[new]
        return data


def describe(schemas: Json) -> None:
    """Add the old fields to the schemas of the OpenAPI document."""
    problems = schemas["Problems"]["properties"]
    converted: Json = {
        "ending": {"type": ["string", "null"], "enum": list(ENDINGS.values())},
        "set_aside": {"type": "object", "properties": CONVERSIONS["set_aside"](problems)},
        "mends": {"type": "object", "properties": {name: {"type": ["integer", "null"]} for name in MENDS}},
    }
    for name, old_names in OLD_NAMES.items():
        fields = schemas[name]["properties"]
        for old, new in old_names.items():
            fields[old] = converted.get(old, fields[new]) | {"deprecated": True, "description": f"Use `{new}`."}
