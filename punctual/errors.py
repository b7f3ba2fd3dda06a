"""Errors of the client.

PunctualError
├── Unreachable    the server did not answer
├── Rejected       the server rejected the request: `status`, `errors` for each field
│   └── BlankValue  the client rejected an empty name or filter of a change; also a ValueError
└── Misconfigured  the address, the key or the timeout is unusable
"""

from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Any

from punctual.text import blanks


class PunctualError(Exception):
    """The root of all errors of this package."""


class Unreachable(PunctualError):
    """The server did not respond, or its response was incomplete."""


class Misconfigured(PunctualError):
    """The address or the key of the server is missing or unusable, or the timeout is not valid."""


class Rejected(PunctualError):
    """The server rejected the request. The text contains the errors of each field."""

    def __init__(self, status: int, message: str, errors: Mapping[str, Any]) -> None:
        self.status = status
        self.message = message
        self.errors = errors
        named = ""
        for field, problem in by_field(errors):
            if named and not named.endswith((".", "?")):
                named += ";"
            named += f" {field}: {problem}"
        super().__init__(f"{message}{named}".strip())


class BlankValue(Rejected, ValueError):
    """A name, ID, owner or filter of a change is empty. No request was sent."""

    def __init__(self, name: str) -> None:
        super().__init__(HTTPStatus.UNPROCESSABLE_ENTITY, "Nothing was changed.", {name: [blanks.RULE]})


def flat(errors: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each message of nested field errors with the path to its field."""
    if isinstance(errors, Mapping):
        for name, inner in errors.items():
            yield from flat(inner, (*path, str(name)))
    elif isinstance(errors, list):
        for inner in errors:
            yield from flat(inner, path)
    else:
        yield path, str(errors)


def by_field(errors: Any) -> list[tuple[str, str]]:
    """Return each message with the path of its field: `("schedule.expression", "…")`."""
    return [(".".join(path), message) for path, message in flat(errors)]


def error_lines(errors: Any) -> list[str]:
    """Format nested field errors as sentences that name the field."""
    return [f"{field}: {message}" if field else message for field, message in by_field(errors)]
