"""Removes secrets from events and from answers to `celery inspect`, for Flower and other tools that watch workers.

This happens in the worker's main process, which also sends the heartbeats of all runs. To save time, arguments are
truncated before they are redacted, and are only processed if somebody is watching.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, ClassVar

from celery.app.events import Events
from celery.events.dispatcher import EventDispatcher
from celery.events.event import group_from
from celery.utils.saferepr import saferepr
from celery.worker.request import Request

from punctual.execution import unwrapping
from punctual.text.masks import mask
from workers.celery_internals.threads import broker_steps

MAX_SHOWN = 1024
"""Characters of the arguments that are shown, as in Celery."""

MAX_DEPTH = 3
"""Levels of nested arguments that are shown, as in Celery."""

MAX_WAITING_EVENTS = 10_000
"""Events that wait for the broker during an outage. Further ones are dropped."""

HIDDEN = "kept in the run's record"


class MaskedDispatcher(EventDispatcher):  # type: ignore[misc]
    """Sends events without secrets. The consumer's dispatchers send only on the broker thread."""

    of_consumer: ClassVar["MaskedDispatcher"]
    """The dispatcher of the consumer's newest connection."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.is_of_consumer = self.on_send_buffered is not None
        if self.is_of_consumer:
            MaskedDispatcher.of_consumer = self

    def sends(self, type: str) -> bool:  # noqa: A002 - Celery's own name
        """Return whether somebody is watching events of this type."""
        return bool(self.enabled and (not self.groups or group_from(type) in self.groups))

    def send(self, type: str, **fields: Any) -> Any:  # noqa: A002 - Celery's own signature
        """Send an event. Results and tracebacks are left out, because any part of them may be secret."""
        if not self.sends(type):
            return None
        if self.is_of_consumer and broker_steps.is_elsewhere:
            fields.setdefault("timestamp", time.time())
            if len(broker_steps.waiting) < MAX_WAITING_EVENTS:
                broker_steps.add(lambda: self.of_consumer.send(type, **fields))
            return None
        placeholders: dict[str, str] = {name: HIDDEN for name in ("result", "traceback") if name in fields}
        if "exception" in fields:
            name = str(fields["exception"]).partition("(")[0]
            placeholders["exception"] = f"{name}: {HIDDEN}" if name.isidentifier() else HIDDEN
        return super().send(type, **mask(fields) | placeholders)


class MaskedEvents(Events):  # type: ignore[misc]
    """The class of `celery_app.events` in workers."""

    dispatcher_cls = MaskedDispatcher


class MaskedRequest(Request):  # type: ignore[misc]
    """A message in the worker's main process. It shows redacted arguments instead of the sender's text."""

    @property
    def argsrepr(self) -> str:
        return self.shown_args() if self._is_watched else ""

    @property
    def kwargsrepr(self) -> str:
        return to_text(self.kwargs or {}) if self._is_watched else ""

    def info(self, safe: bool = False) -> dict[str, Any]:  # noqa: ARG002, FBT001, FBT002 - Celery's own signature
        return dict(super().info(safe=True)) | {"args": self.shown_args(), "kwargs": to_text(self.kwargs or {})}

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.humaninfo()}>"

    @property
    def _is_watched(self) -> bool:
        return self.eventer is not None and self.eventer.sends("task-received")

    def shown_args(self) -> str:
        """Return the positional arguments as text."""
        return to_text(self.args or (), parameter_names(self.task))


def parameter_names(task: Any) -> list[str]:
    """Return the names of a target's parameters, by position."""
    try:
        return list(unwrapping.read_signature(task.run, follow_wrapped=True).parameters)
    except (TypeError, ValueError):
        return []


def to_text(value: Mapping[str, Any] | Sequence[Any], names: Sequence[str] = ()) -> str:
    """Return the start of some arguments as text. `names` holds the names of positional arguments."""
    start = _truncate(value, iter(range(MAX_SHOWN)))
    if isinstance(start, Mapping):
        return str(saferepr(mask(start), maxlen=MAX_SHOWN))
    names = [*names, *[""] * len(start)]
    return str(saferepr([mask(each, name) for each, name in zip(start, names, strict=False)], maxlen=MAX_SHOWN))


def _truncate(value: Any, budget: Iterator[int], depth: int = 0) -> Any:
    """Return a copy of a value without the parts that are certainly not shown. `budget` limits the number of nested
    values."""
    if isinstance(value, str) and len(value) > MAX_SHOWN:
        return f"{value[:MAX_SHOWN]}@…"  # "@" ends a password in a URL; without it the password would not be found
    if isinstance(value, Mapping):
        pairs = zip(value.items() if depth < MAX_DEPTH else (), budget, strict=False)
        return {str(key)[:MAX_SHOWN]: _truncate(inner, budget, depth + 1) for (key, inner), _ in pairs}
    if isinstance(value, list | tuple):
        return [
            _truncate(inner, budget, depth + 1)
            for inner, _ in zip(value if depth < MAX_DEPTH else (), budget, strict=False)
        ]
    return value
