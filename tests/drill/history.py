"""A client's requests to the API and the answers, stored as JSON."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

Schedule = Mapping[str, Any]


class Operation(StrEnum):
    """The effect of a call on a task."""

    REGISTER = "register"
    CHANGE = "change"
    """Set another schedule."""
    PAUSE = "pause"
    RESUME = "resume"
    """Resume from now on, without the slots of the pause."""
    DELETE = "delete"


class Answer(StrEnum):
    """Whether a call had an effect."""

    ACKNOWLEDGED = "acknowledged"
    """It applies from the answer on, or earlier."""
    REFUSED = "refused"
    """It has no effect: a 4xx, or no connection."""
    UNKNOWN = "unknown"
    """It may apply at any time after the request: a 5xx, a timeout, or a broken connection."""


@dataclass(frozen=True, kw_only=True)
class Policy:
    """The policies with which a task was created."""

    is_default: bool = False
    """One attempt, `overlap: skip` and `catchup: latest`. Otherwise every slot must start."""
    limit: str | None = None
    must_wait: bool = False
    """Whether its runs wait for a free process on purpose."""
    is_in_app: bool = False
    """Whether the connected app executes it."""


@dataclass(frozen=True, kw_only=True)
class Call:
    """A call on one task. A bulk call is stored as one of these for each task."""

    task: str
    """The task's name, which is known even if the request was never answered."""
    operation: Operation
    requested_at: datetime
    answered_at: datetime
    """For an unknown effect, the time when the client gave up."""
    answer: Answer
    schedule: Schedule | None = None
    """The schedule from the answer, or from the request if there was none. Set for REGISTER and CHANGE."""
    status: int | None = None


@dataclass(frozen=True, kw_only=True)
class History:
    """All calls of one client, in the order of the requests."""

    calls: tuple[Call, ...]

    def dump(self) -> str:
        """Return the calls as JSON. Times have the format of RFC 3339."""
        return json.dumps([asdict(call) for call in self.calls], default=datetime.isoformat)

    @classmethod
    def load(cls, text: str) -> "History":
        return cls(calls=tuple(_call(fields) for fields in json.loads(text)))


def _call(fields: dict[str, Any]) -> Call:
    values = {
        "operation": Operation(fields["operation"]),
        "answer": Answer(fields["answer"]),
        "requested_at": datetime.fromisoformat(fields["requested_at"]),
        "answered_at": datetime.fromisoformat(fields["answered_at"]),
    }
    return Call(**fields | values)
