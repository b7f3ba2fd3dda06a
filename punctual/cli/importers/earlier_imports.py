"""Give drafts the names that an earlier import gave to the same entries.

Numbers in names depend on the order of the source, and names of crontab lines on the comments above them. Both change
when a file is generated again. A new name would make a job run twice, and swapped names would swap two histories.
"""

import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from punctual.cli.importers.conversion import Conversion, Draft, Names, numbered
from punctual.client import Client
from punctual.types import Json

Rule = Callable[[Draft, Json], bool]


def keep_names(api: Client, conversion: Conversion, *, prefix: str, queue: str | None, labels: Json) -> None:
    """Rename the drafts, whose names do not have the prefix yet. Without earlier tasks, their names stay."""
    # the place of an entry is its name in the source, if it has one
    unstable = {
        draft.base_name for draft in conversion.drafts if draft.base_name and draft.fields["name"] != draft.place
    }
    drafts = [draft for draft in conversion.drafts if draft.base_name in unstable]
    names = Names()
    names.used.update(draft.fields["name"] for draft in conversion.drafts if draft.base_name not in unstable)
    earlier = [
        task | {"name": task["name"].removeprefix(prefix)}
        for target in sorted({draft.fields["target"] for draft in drafts})
        for task in api.items("/tasks", {"target": target})
        if task["name"].startswith(prefix) and task["name"].removeprefix(prefix) not in names.used
    ]

    def has_other_comment(draft: Draft, task: Json) -> bool:
        is_same_source = (
            task["description"] == draft.fields.get("description") and labels.items() <= task["labels"].items()
        )
        is_same_job = _is_same_entry(draft, task) and task["queue"] == (queue or "default")
        return is_same_source and is_same_job and _differs_in_title(draft, task["name"])

    rules: list[Rule] = [
        lambda draft, task: task["name"] == draft.fields["name"] and _is_same_entry(draft, task),
        lambda draft, task: _has_base_name(draft, task["name"]) and _is_same_entry(draft, task),
        has_other_comment,
        # the same call with other variables, arguments or times
        lambda draft, task: task["name"] == draft.fields["name"],
        # only for a command, because a target alone does not show that "Report 2024" is a numbered "Report"
        lambda draft, task: "argv" in task["kwargs"] and _has_base_name(draft, task["name"]),
    ]
    kept = _match(drafts, earlier, rules)
    names.used.update(kept.values())
    for position, draft in enumerate(drafts):
        name = draft.fields["name"] = kept.get(position) or names.unique(draft.base_name)
        if name != draft.base_name:
            reason = "as in an earlier import" if position in kept else "because another entry has its name"
            conversion.note(draft.place, f"its task is named {prefix + name!r}, {reason}")


def _match(drafts: Sequence[Draft], tasks: Iterable[Json], rules: Sequence[Rule]) -> dict[int, str]:
    """Return the earlier name of drafts by their position. Each rule pairs what the stricter ones have left."""
    tasks_by_call = defaultdict(list)
    for task in tasks:
        tasks_by_call[_call(task)].append(task)
    kept: dict[int, str] = {}
    for rule in rules:
        for position, draft in enumerate(drafts):
            candidates = [] if position in kept else tasks_by_call[_call(draft.fields)]
            if found := next((task for task in candidates if rule(draft, task)), None):
                candidates.remove(found)
                kept[position] = found["name"]
    return kept


def _call(task: Json) -> str:
    """Return the target, and the command if it has one."""
    return json.dumps([task["target"], task["kwargs"].get("argv")])


def _is_same_entry(draft: Draft, task: Json) -> bool:
    fields = draft.fields
    timing = [name for name in ("type", "expression", "every", "rule", "timezone") if name in fields["schedule"]]
    return (
        all(fields["schedule"][name] == task["schedule"].get(name) for name in timing)
        and [fields.get("args", []), fields["kwargs"]] == [task["args"], task["kwargs"]]
        and _user(fields) == _user(task)
    )


def _user(task: Json) -> str:
    return str(task.get("description", "")).partition(", where it ran as ")[2]


def _has_base_name(draft: Draft, name: str) -> bool:
    number = re.search(r" ([0-9]{1,9})$", name)
    return name == draft.base_name or bool(number and name == numbered(draft.base_name, int(number[1])))


def _differs_in_title(draft: Draft, name: str) -> bool:
    """Whether a name is that of a crontab line with another comment, and not its name with another prefix."""
    ending = f" ({draft.fields['schedule'].get('expression')})"
    name = re.sub(r"(?<=\)) [0-9]+$", "", name)
    return name.endswith(ending) and draft.base_name.endswith(ending) and not name.endswith(draft.base_name)
