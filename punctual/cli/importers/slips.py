"""Name the cause if an entry of a task file is no task, or if the whole file has another format."""

import difflib
import re
from collections.abc import Collection
from typing import Any

from punctual.cli import field_types
from punctual.cli.errors import CliError

KINDS = ("calendar", "limit")
"""The entries of a task file that are no tasks."""

_CREATE = "Create its task with `punctual tasks create --cron EXPRESSION -- COMMAND`"
_CLOSED_DAYS = "To close its days: `punctual calendars set NAME --closed-file FILE`."
_DATE = r"(?:\d{4}[-/.]\d\d?[-/.]\d\d?|\d\d?[-/.]\d\d?[-/.]\d{4})"

YAML = "a YAML file of tasks. Use `punctual apply FILE --owner NAME`."
JSON_LINES = "a file of JSON lines. Use `punctual import FILE`."
CRONTAB = "a crontab. Use `punctual import FILE --from crontab`."
DJANGO = "a dump of django-celery-beat. Use `punctual import FILE --from django-celery-beat`."

FORMATS = {
    r'^\{"(?:name|kind)": ?.*"(?:target|name)":.*\}\n\{"': JSON_LINES,
    r"^(?:- |  )?(?:\{.*)?\btarget:\s": YAML,
    r"^\[Timer\]": f"a systemd timer. {_CREATE}, from OnCalendar and the ExecStart of its service.",
    r"^\[Service\]": f"a systemd service. {_CREATE}, from ExecStart and the OnCalendar of its timer.",
    r"""\bkind"?: *["']?CronJob\b""": f"a Kubernetes CronJob. {_CREATE}, from its schedule and command.",
    r"""^[ {-]*"?apiVersion"?:""": f"a Kubernetes manifest. {_CREATE}.",
    r"^ +(?:runs-on|- uses|uses): ": f"a workflow of GitHub Actions. {_CREATE}, from its `cron` and its steps.",
    r"^(?:workflows?|pipelines|stages):": f"a workflow of a CI service. {_CREATE}.",
    r"^BEGIN:VCALENDAR": f"an iCalendar file. {_CLOSED_DAYS}",
    r"""\bmodel"?[:=] *["']?django_celery_beat\.""": DJANGO,
    r"^ *(?:[\d*/,-]+[ \t]+){2}(?:[\w*/,#?-]+[ \t]+){3}\S|^@[a-z]+[ \t]+\S": CRONTAB,
    rf"""^(?:[^\n:{{#]*[,;\t])?["']?{_DATE}""": f"a list of days. {_CLOSED_DAYS}",
}
"""A line that shows each format, and the way to use such a file. The first match counts."""

SAMPLE_SIZE = 20_000
"""The number of characters that are searched for these lines."""

_WRAPPERS = {"tasks", "schedules", "items", "jobs", "calendars"}


def reject_other_format(path: str, text: str, *, expected: str) -> None:
    """Raise CliError if a file without a readable entry has a known format, other than the `expected` one.

    Call it only for such files, because the arguments of a valid task may look like any format.
    """
    for pattern, description in FORMATS.items():
        if re.search(pattern, text[:SAMPLE_SIZE], re.MULTILINE):
            if description == expected:
                return
            raise CliError(f"{path} looks like {description} Nothing was changed.")


def of_kind(entry: dict[str, Any], kinds: Collection[str] = KINDS) -> str | None:
    """Return the problem with the `kind` of an entry, if it has one."""
    kind = entry.get("kind")
    if "kind" not in entry or (isinstance(kind, str) and kind in kinds):
        return None
    if similar := difflib.get_close_matches(str(kind).lower(), KINDS, n=1):
        return f"its kind {kind!r} is unknown. Write {similar[0]}"
    return f"its kind {kind!r} is unknown. A task has no kind, and other entries have {' or '.join(KINDS)}"


def of_entry(entry: Any) -> str | None:
    """Return why an entry of a YAML file is neither a task, a calendar nor a limit."""
    if not isinstance(entry, dict):
        return "it must be an object with name, target and schedule"
    if problem := of_kind(entry):
        return problem
    required = ["name"] if "kind" in entry else ["name", "target"]
    missing = [name for name in required if name not in entry]
    if not missing:
        return None if isinstance(entry["name"], str) else "its name must be a text"
    return _of_incomplete(entry, missing)


def _of_incomplete(entry: dict[str, Any], missing: list[str]) -> str:
    for name in ("kind", *missing):
        if similar := _similar_key(name, entry):
            return f"it has no {name}. Write {name} instead of {similar!r}"
    for kind in KINDS:
        if "kind" not in entry and entry.keys() & field_types.DEFAULTS[kind].keys():
            return f"it has the fields of a {kind}. Add `kind: {kind}`"
    if wrappers := sorted(entry.keys() & _WRAPPERS):
        return f"the entries must be a list at the top of the file. Remove the line `{wrappers[0]}:`"
    if "kind" in entry:
        return "it has no name"
    return f"it must be an object with name, target and schedule, but has no {' and no '.join(missing)}"


def _similar_key(name: str, entry: dict[str, Any]) -> str | None:
    keys = {key.lower(): key for key in entry if key != name}
    similar = difflib.get_close_matches(name, keys, n=1, cutoff=0.75)
    return keys[similar[0]] if similar else None
