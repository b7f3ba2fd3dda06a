"""The differences from `celery beat` that remain for an entry. `docs/guides/from-celery-beat.md` lists them."""

import inspect
from collections.abc import Iterator
from typing import Any

from celery import Celery

from punctual.celery.shared import sending
from punctual.converters import stored_values
from punctual.execution import unwrapping
from punctual.types import Json

KEY_ORDER = "the keys of a dict in its arguments arrive in another order"
EXPIRY = "a call that still waits when the entry expires is executed"
CRASH = "a call whose process dies is repeated twice at most, whatever reject_on_worker_lost says"
UNCONNECTED = "its time limits, expiry or arguments are only approximated. Call punctual.celery.connect(app)"


def find(app: Celery, entry: Any, task: Json) -> Iterator[str]:
    """Yield the differences of an entry that has become `task`."""
    if task["retry"]["max_lost"] is None:
        yield CRASH
    if sending.ENTRY_HEADER in task.get("message_headers", {}):
        return
    kwargs = task["kwargs"] if _sees_order_of_keywords(app, entry.task) else list(task["kwargs"].values())
    if not stored_values.keeps_order([task["args"], kwargs]):
        yield KEY_ORDER
    if "ends_at" in task:
        yield EXPIRY
    if not is_exact(app, entry, task):
        yield UNCONNECTED


def is_exact(app: Celery, entry: Any, task: Json) -> bool:
    """Return whether the fields of a task hold the options and the values of an entry's call."""
    if entry.options.get("time_limit") or entry.options.get("soft_time_limit"):  # `timeout` sets both limits
        return False
    expires = entry.options.get("expires")
    if isinstance(expires, int | float) and expires != task.get("expires"):
        return False
    serializer = getattr(app.tasks.get(task["target"]), "serializer", None) or app.conf.task_serializer
    arguments = [list(entry.args or ()), dict(entry.kwargs or {})]
    stored = [task["args"], task["kwargs"]]
    if serializer != "json" and arguments != stored:  # such as tuples with pickle
        return False
    return stored_values.keeps(stored) and stored_values.keeps_headers(task.get("message_headers", {}))


def _sees_order_of_keywords(app: Celery, target: str) -> bool:
    try:
        signature = unwrapping.read_signature(inspect.unwrap(app.tasks[target].run))
    except (KeyError, TypeError, ValueError):
        return True
    return any(each.kind == each.VAR_KEYWORD for each in signature.parameters.values())
