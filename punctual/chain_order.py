"""The order of tasks in chains, for the server and the command line."""

from collections import defaultdict
from collections.abc import Hashable, Mapping
from typing import TypeVar

Key = TypeVar("Key", bound=Hashable)


def predecessors_first(predecessors: Mapping[Key, Key | None]) -> list[Key]:
    """Order tasks so that each comes after its predecessor. Tasks in or behind a circle are left out."""
    ordered = []
    followers = defaultdict(list)
    for task, predecessor in predecessors.items():
        if predecessor in predecessors:
            followers[predecessor].append(task)
        else:
            ordered.append(task)
    for task in ordered:  # the list grows meanwhile
        ordered.extend(followers[task])
    return ordered
