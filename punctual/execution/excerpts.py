"""Results of which Punctual has kept only a part."""

import logging
from collections.abc import Iterator
from typing import Any

from punctual.execution import results

NOTE_KEYS = frozenset({"truncated", "size", "start"})
"""The keys of the note that `results.truncate` stores in place of a result."""

LIMITS = {
    "body": "16,384 characters of a response's body",
    "headers": "8 KiB of a response's headers",
    "stdout": "16,384 characters of a command's stdout",
    "stderr": "16,384 characters of a command's stderr",
}
"""The parts of the results of `http.request` and `shell.run` that may be cut, and how much is kept of each."""

WHOLE_LIMIT = f"{results.MAX_RESULT // 1024} KiB and 200 levels of a result"

log = logging.getLogger(__name__)


class Excerpt(dict[str, Any]):
    """A result that was cut. The first reading of an incomplete part adds a warning to the output of the run."""

    task_name = "the predecessor"
    has_warned = False

    def excerpt(self, key: str) -> Any:
        """Return a part as it was kept, without a warning."""
        return super().__getitem__(key)

    def __getitem__(self, key: str) -> Any:
        self._warn(key)
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None, /) -> Any:
        self._warn(key)
        return super().get(key, default)

    def __iter__(self) -> Iterator[str]:
        self._warn()
        return super().__iter__()

    def items(self) -> Any:  # `json.dumps` calls this too
        self._warn()
        return super().items()

    def values(self) -> Any:
        self._warn()
        return super().values()

    def _warn(self, key: str | None = None) -> None:
        if not self.has_warned and (loss := describe_cut(plain(self), self.task_name, key)):
            self.has_warned = True
            log.warning("%s", loss)


def mark(result: Any, task_name: str) -> Any:
    """Return a complete result unchanged, and another one as an Excerpt."""
    if not describe_cut(result, task_name):
        return result
    excerpt = Excerpt(result)
    excerpt.task_name = task_name
    return excerpt


def plain(result: Any) -> Any:
    """Return a result that logs no warning."""
    return dict(dict.items(result)) if isinstance(result, Excerpt) else result


def describe_cut(result: Any, task_name: str, key: str | None = None) -> str | None:
    """Return why a plain result, or its part `key`, is incomplete. Return None if it is whole."""
    if not isinstance(result, dict):
        return None
    limits = [LIMITS[each] for each in _cut_keys(result) if key in {None, each}]
    if _is_note(result):
        limits = [WHOLE_LIMIT]
    if not limits:
        return None
    reason = f"Punctual keeps at most {limits[0]}"
    headers = result.get("headers")
    if limits[0] == LIMITS["body"] and isinstance(headers, dict) and "content-encoding" in headers:
        reason += ", or because the compressed body ended early"
    return (
        f"The result of {task_name} is incomplete, because {reason}."
        " Store large data elsewhere, and pass on its address."
    )


def is_response(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() >= {"status", "headers", "body"}


def is_of_command(result: Any) -> bool:
    return isinstance(result, dict) and result.keys() >= {"code", "stdout", "stdout_truncated"}


def _is_note(result: dict[str, Any]) -> bool:
    return result.keys() == NOTE_KEYS and result["truncated"] is True


def _cut_keys(result: dict[str, Any]) -> list[str]:
    if not (is_response(result) or is_of_command(result)):
        return []
    return [key for key in LIMITS if result.get(f"{key}_truncated") is True]
