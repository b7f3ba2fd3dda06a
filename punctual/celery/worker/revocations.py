"""Lets a worker end a revoked call once, so that Celery stores its state and fails its chord.

Punctual sends a deferred call that was revoked as expired, because then no worker executes it, whether it is connected
or not.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

from celery import Celery
from celery.worker import state
from kombu.utils.imports import symbol_by_name

from punctual.celery.shared.reports import HEADER, REVOKED_HEADER

MAX_REMEMBERED = 10_000


def install(app: Celery, on_copy: Callable[..., None]) -> None:
    """Extend the requests of a starting worker's tasks. `on_copy` replaces `task_revoked` for a repeated message."""
    classes: dict[type, type] = {}
    ended: OrderedDict[tuple[str, Any], None] = OrderedDict()
    for task in app.tasks.values():
        base = symbol_by_name(task.Request)
        if base not in classes:
            classes[base] = _extend(base, ended, on_copy)
        task.Request = classes[base]


def _extend(base: Any, ended: OrderedDict[tuple[str, Any], None], on_copy: Callable[..., None]) -> type:
    class Request(base):  # type: ignore[misc]
        def maybe_expire(self) -> Any:
            if not self.request_dict.get(REVOKED_HEADER):
                return super().maybe_expire()
            state.revoked.add(self.id)
            return False

        def _announce_revoked(self, reason: str, terminated: bool, signum: Any, expired: bool) -> None:  # noqa: FBT001
            # Punctual sends a copy if no worker reports a message for seconds. A claim keeps the copy from executing,
            # but Celery drops a revoked message before that, and would count it in its chord again.
            if terminated or not _is_repeated(self, ended):
                super()._announce_revoked(reason, terminated, signum, expired)
                return
            state.task_ready(self)
            self.acknowledge()
            self._already_revoked = True
            on_copy(request=self._context, expired=expired)

    return Request


def _is_repeated(request: Any, ended: OrderedDict[tuple[str, Any], None]) -> bool:
    """Return whether this worker has dropped a message of the same attempt before, and remember this one."""
    reference = request.request_dict.get(HEADER)
    if not isinstance(reference, Mapping):
        return False
    key = request.id, reference.get("attempt")
    if key in ended:
        return True
    ended[key] = None
    if len(ended) > MAX_REMEMBERED:
        ended.popitem(last=False)
    return False
