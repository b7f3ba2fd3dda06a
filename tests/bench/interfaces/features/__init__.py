"""The measured features, in groups. To add a feature, add a line to its group. To add a group, add it to `GROUPS`.

A group runs once for each size, so it must delete the tasks that it creates.
"""

from typing import NamedTuple


class Group(NamedTuple):
    function: str
    """Takes a `Bench`. It is named as a string, because importing it reads the settings."""
    shards: int = 1
    is_largest_only: bool = False
    """Whether it runs only at the largest size."""


GROUPS = {
    "lists": Group("tasks:lists"),
    "task-pages": Group("tasks:pages"),
    "runs": Group("runs:lists"),
    "output": Group("runs:output"),
    "projects": Group("projects:functions"),
    "system": Group("system:pages"),
    "calendars": Group("system:calendars"),
    "restricted": Group("system:restricted"),
    "saves": Group("changes:saves"),
    "bulk": Group("changes:bulk"),
    "files": Group("changes:files"),
    "maintenance": Group("changes:maintenance"),
    "backfill": Group("runs:backfill"),
    "failures": Group("failures:thousand"),
    "alerts": Group("failures:alerts"),
    "pipelines": Group("pipelines:shapes"),
    "polls": Group("pipelines:polls"),
    "repairs": Group("pipelines:repairs"),
    "operating": Group("system:operating"),
    "restart": Group("system:restart"),
    "longest-chain": Group("pipelines:longest_chain", is_largest_only=True),
    "mass-failure": Group("failures:ten_thousand", is_largest_only=True),
    "shards": Group("shards:main_features", shards=2),
}
"""The groups, in the order in which they run."""
