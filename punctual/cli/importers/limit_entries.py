"""The entries of a file with `kind: limit`. They are saved one by one, before the tasks that name them."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from punctual._http import segment
from punctual.cli import field_types
from punctual.cli.console import Console
from punctual.cli.errors import CliError
from punctual.converters.drafts import Draft
from punctual.errors import Rejected
from punctual.types import Json

SETTINGS = field_types.DEFAULTS["limit"]


def existing(console: Console) -> dict[str, Json]:
    """Return the settings of each limit of the server."""
    return {each["name"]: {name: each[name] for name in SETTINGS} for each in console.api.get("/limits")["items"]}


def settings(draft: Draft) -> Json:
    return SETTINGS | {name: value for name, value in draft.fields.items() if name not in {"kind", "name"}}


def save(console: Console, limits: Sequence[Draft], present: Collection[str], *, dry_run: bool) -> None:
    for draft in limits:
        name = draft.fields["name"]
        if not dry_run:
            try:
                console.api.put(f"/limits/{segment(name)}", settings(draft))
            except Rejected as exc:
                raise CliError(f"{draft.place}: limit {name} was not saved, so no task was changed: {exc}") from exc
        console.say(f"limit {name} {'would be ' if dry_run else ''}{'updated' if name in present else 'created'}")


def without(tasks: Sequence[Draft], missing: Collection[str]) -> list[Draft]:
    """Return the tasks for a dry run, in which the server would reject the limits that are still missing."""
    drafts = []
    for task in tasks:
        is_missing = str(task.fields.get("limit")) in missing
        drafts.append(replace(task, fields=task.fields | {"limit": None}) if is_missing else task)
    return drafts
