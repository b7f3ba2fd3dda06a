"""Results of which Punctual has kept only a part. A follower must not take that part for the whole."""

from collections.abc import Iterator
from typing import Any, NoReturn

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


class Excerpt(dict[str, Any]):
    """A result that was cut. Reading a part that is incomplete raises ValueError."""

    def __init__(self, result: dict[str, Any], task_name: str) -> None:
        super().__init__(result)
        self.task_name = task_name
        self.is_note = _is_note(result)
        self.cut_keys = _cut_keys(result)

    def excerpt(self, key: str) -> Any:
        """Return a part as it was kept, even if it is incomplete."""
        return super().__getitem__(key)

    def error(self, key: str | None = None) -> ValueError:
        """Return the error for reading a part, or the whole."""
        limit = WHOLE_LIMIT if self.is_note else LIMITS[key or self.cut_keys[0]]
        return ValueError(
            f"The result of {self.task_name} is incomplete, because Punctual keeps at most {limit}."
            " Store large data elsewhere, and pass on its address."
        )

    def __getitem__(self, key: str) -> Any:
        self._check(key)
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None, /) -> Any:
        self._check(key)
        return super().get(key, default)

    def __iter__(self) -> Iterator[str]:
        if self.is_note:  # the result may have been a list
            raise self.error()
        return super().__iter__()

    def __len__(self) -> int:
        if self.is_note:
            raise self.error()
        return super().__len__()

    def __contains__(self, key: object) -> bool:
        if self.is_note and key not in NOTE_KEYS:
            raise self.error()
        return super().__contains__(key)

    def pop(self, key: str, /, *default: Any) -> Any:
        self._check(key)
        return super().pop(key, *default)

    def keys(self) -> Any:
        if self.is_note:
            raise self.error()
        return super().keys()

    def items(self) -> NoReturn:  # `json.dumps` calls this too
        raise self.error()

    def values(self) -> NoReturn:
        raise self.error()

    def __bool__(self) -> bool:
        return True

    def _check(self, key: str) -> None:
        if key in self.cut_keys or (self.is_note and key not in NOTE_KEYS):
            raise self.error(key)


def guard(result: Any, task_name: str) -> Any:
    """Return a complete result unchanged, and another one as an Excerpt."""
    if type(result) is dict and (_is_note(result) or _cut_keys(result)):
        return Excerpt(result, task_name)
    return result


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
