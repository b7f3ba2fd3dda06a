"""Decides whether to delete, pause or keep the tasks whose entries a reading lacks. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from punctual.types import Json


@dataclass
class Removals:
    deleted: list[str] = field(default_factory=list)
    paused: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)


def decide(earlier: Mapping[str, Json], keys: Collection[str], names: Collection[str], *, is_first: bool) -> Removals:
    """Compare the entries that Punctual had before a reading with the `keys` and `names` of that reading.

    A reading is suspicious if no earlier entry remains, as with an emptied Redis or a wrong database. In the first
    reading of a process, the entries of the code prove nothing, because its start has written them.
    """
    removals = Removals()
    gone, has_survivor = [], False
    for key, state in earlier.items():
        if key in keys or state["name"] in names:
            has_survivor |= not state["is_missing"] and not (is_first and state["is_static"])
        if key in keys:
            continue
        has_left_code = is_first and state["is_static"] and len(keys) > 0
        if state["is_deleted"] or has_left_code or state["name"] in names:
            removals.deleted.append(key)
        elif not state["is_missing"]:
            gone.append(key)
    if has_survivor:
        removals.deleted += gone
    elif len(gone) == 1:  # the app has probably deleted its last entry
        removals.paused = gone
    else:
        removals.kept = gone
    return removals
