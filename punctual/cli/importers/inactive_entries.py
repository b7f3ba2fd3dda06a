"""The tasks of entries that an import leaves out: a disabled entry pauses its task, and `--prune` deletes none."""

import json
from collections.abc import Collection

from punctual.cli.console import Console
from punctual.cli.importers.conversion import Conversion, Draft, task_name
from punctual.client import Client
from punctual.types import Json

NOTE = "disabled in the imported schedule"
"""The note of these pauses. An import ends no other pause."""


def spared(api: Client, entries: Collection[str], *, prefix: str, owner: str) -> list[Draft]:
    """Return the present definitions of these entries' tasks, because `prune` deletes each task without a draft."""
    names = {task_name(prefix, entry) for entry in entries}
    if not names:
        return []
    exported = map(json.loads, filter(None, api.lines("/tasks/export", {"label": f"owner:{owner}"})))
    return [Draft(place=task["name"], fields=task) for task in exported if task.get("name") in names]


def follow(console: Console, conversion: Conversion, *, prefix: str, owner: str | None, dry_run: bool) -> None:
    """Pause the tasks of disabled entries, and resume those whose entries are enabled again."""
    enabled = {draft.fields["name"] for draft in conversion.drafts}
    disabled = {(task_name(prefix, entry), target) for entry, target in conversion.disabled.items()}
    for target in sorted({target for _, target in disabled}):
        for task in _own_tasks(console.api, owner, {"state": "active", "target": target}):
            if (task["name"], target) in disabled and task["name"] not in enabled:
                if not dry_run:
                    console.api.pause_task(task["id"], note=NOTE)
                console.say(f"{task['name']!r} {'would be ' if dry_run else ''}paused, because its entry is disabled")
    for task in _own_tasks(console.api, owner, {"state": "paused", "note": NOTE}):
        if task["name"] in enabled:
            if not dry_run:
                console.api.resume_task(task["id"])
            console.say(f"{task['name']!r} {'would be ' if dry_run else ''}resumed, because its entry is enabled")


def _own_tasks(api: Client, owner: str | None, filters: Json) -> list[Json]:
    return [task for task in api.items("/tasks", filters) if task["labels"].get("owner") == owner]
