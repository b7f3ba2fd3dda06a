"""Errors that clients can see. `web/errors.py` translates them into responses.

PunctualError            500  internal
├── Malformed            400  malformed
├── Unauthorized         401  unauthorized
├── Forbidden            403  forbidden
├── NotFound             404  not_found
├── Conflict             409  conflict
├── PreconditionFailed   412  precondition_failed
├── TooLarge             413  too_large
├── Invalid              422  invalid       lists the problems by field
│   └── TooSlow                             the slots of a schedule take too long to compute
├── PreconditionRequired 428  unconditional
├── RateLimited          429  rate_limited
└── Unavailable          503  unavailable   includes Retry-After
    ├── TimedOut                            names the limit and how to stay within it
    ├── Locked                              another transaction held a lock for too long
    └── WrongClock                          PostgreSQL's clock is wrong

DeliveryFailed and Undeliverable are separate: notifications raise them, and clients never see them.
"""

from collections.abc import Mapping
from typing import Any, ClassVar, NamedTuple

FieldErrors = Mapping[str, Any]
"""Messages by field, nested like the request: `{"schedule": {"at": ["…"]}}`."""


class Fault(NamedTuple):
    """The result of a failed check, and its remedy. Both lack their last full stop."""

    text: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.text}. {self.remedy}"


class PunctualError(Exception):
    """Internal error. The log of the server has details."""

    code: ClassVar[str] = "internal"
    status: ClassVar[int] = 500

    def __init__(self, message: str | None = None, *, errors: FieldErrors | None = None) -> None:
        self.message = message or (type(self).__doc__ or "").strip().splitlines()[0]
        self.errors: FieldErrors = errors or {}
        super().__init__(self.message)


class Malformed(PunctualError):
    """The request could not be read."""

    code = "malformed"
    status = 400


class Unauthorized(PunctualError):
    """A valid API key is required: send it as `Authorization: Bearer KEY`."""

    code = "unauthorized"
    status = 401


class Forbidden(PunctualError):
    """This key's role does not allow this request."""

    code = "forbidden"
    status = 403


class NotFound(PunctualError):
    """Nothing found at this URL."""

    code = "not_found"
    status = 404


class Conflict(PunctualError):
    """The request conflicts with the current state."""

    code = "conflict"
    status = 409


class PreconditionFailed(PunctualError):
    """This object has changed since you read it. Read it again, then repeat your change if it still applies."""

    code = "precondition_failed"
    status = 412


class TooLarge(PunctualError):
    """The request is too large."""

    code = "too_large"
    status = 413


class Invalid(PunctualError):
    """Some fields are not valid."""

    code = "invalid"
    status = 422


class TooSlow(Invalid):
    """Computing the slots of this schedule takes too long. Use an interval, or a rule with fewer times."""


class PreconditionRequired(PunctualError):
    """This server requires the header If-Match. Send the ETag that you have read, or * for any version."""

    code = "unconditional"
    status = 428


class RateLimited(PunctualError):
    """Too many requests. The header Retry-After says after how many seconds to try again."""

    code = "rate_limited"
    status = 429


class Unavailable(PunctualError):
    """Service temporarily unavailable. Nothing was changed; try again in a few seconds."""

    code = "unavailable"
    status = 503
    retry_after: ClassVar[int] = 2
    reason: ClassVar[str] = "PostgreSQL unavailable"
    """The cause for log lines. The message is written for clients."""


class TimedOut(Unavailable):
    """The request exceeded its time limit and was stopped."""

    reason = "a statement exceeded its time limit"


class Locked(Unavailable):
    """Service temporarily unavailable. Nothing was changed; try again in a few seconds."""

    reason = "another transaction held a lock for too long"


class NoConnection(Unavailable):
    """PostgreSQL's connection limit is reached. Nothing was changed; try again, or run `punctual doctor`."""

    reason = "PostgreSQL's connection limit is reached"


class WrongClock(Unavailable):
    """PostgreSQL's clock is wrong."""


class DeliveryFailed(RuntimeError):
    """A notification was not accepted. Another attempt may succeed."""

    def __init__(self, message: str = "", after: float | None = None) -> None:
        super().__init__(message)
        self.after = after
        """Seconds until the next attempt, if the receiver asked for a pause."""


class Undeliverable(RuntimeError):
    """A notification was rejected permanently. Further attempts would fail too."""
