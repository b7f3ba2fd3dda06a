"""Celery's registry of tasks, with the targets that a worker knows only by a pattern."""

from collections.abc import Callable
from typing import Any

from celery.app.registry import TaskRegistry


class Registry(TaskRegistry):  # type: ignore[misc]
    """A lookup by name also finds the targets of `find_unlisted`. An iteration does not."""

    find_unlisted: Callable[[str], Any] = staticmethod(lambda _: None)

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(name) or self.find_unlisted(name) or default

    def __missing__(self, name: str) -> Any:
        return self.find_unlisted(name) or super().__missing__(name)
