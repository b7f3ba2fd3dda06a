"""Cache results that many requests need, such as those of health checks and metrics."""

from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Lock
from typing import Generic, NamedTuple, TypeVar

from app import clock, errors

Result = TypeVar("Result")

MAX_STALENESS = 60.0
"""Seconds for which requests use an expired result while another request computes the next one."""

MAX_WAIT = 0.5
"""Seconds to wait for another request's result if there is no earlier one."""


class _CachedResult(NamedTuple, Generic[Result]):
    """A result and its time on the monotonic clock. Replaced as a whole, because many threads read it."""

    result: Result
    at: float


@dataclass(kw_only=True)
class Cached(Generic[Result]):
    """Caches the result of a function for `ttl` seconds.

    One request computes the next result while the others use the last one. So an unresponsive broker blocks one thread
    of a process, not all of them.
    """

    compute: Callable[[], Result]
    ttl: float
    _lock: Lock = field(default_factory=Lock)
    _last: _CachedResult[Result] | None = None

    def __call__(self) -> Result:
        """Return the result. Raise what `compute` raises, or Unavailable if another request is still computing the
        first one."""
        last = self._last
        if last is not None and clock.monotonic() < last.at + self.ttl:
            return last.result
        is_usable = last is not None and clock.monotonic() < last.at + MAX_STALENESS
        if self._lock.acquire(timeout=0 if is_usable else MAX_WAIT):
            try:
                return self._renew()
            finally:
                self._lock.release()
        if last is not None and is_usable:
            return last.result
        raise errors.Unavailable("The databases and the broker are still being checked. Try again in a few seconds.")

    def _renew(self) -> Result:
        """Compute the next result, unless another request has just done so."""
        last = self._last
        if last is None or clock.monotonic() >= last.at + self.ttl:
            last = self._last = _CachedResult(result=self.compute(), at=clock.monotonic())
        return last.result

    def clear(self) -> None:
        """Compute a new result at the next call."""
        self._last = None
