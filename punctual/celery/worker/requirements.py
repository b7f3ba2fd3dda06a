"""The set-ups with which a connected worker cannot work."""

import importlib
import operator
import socket

import celery
from celery import Celery

from punctual.execution import unwrapping

MIN_CELERY = (5, 4)

BROKERS = {"amqp", "redis", "memory"}
"""The types of kombu's transports. The tests of an app may start a worker with `memory://`."""

INTERNALS: dict[str, tuple[str, ...]] = {
    "celery.app.task:Task.__trace__": (),
    "celery.worker.request:Request._announce_revoked": ("self", "reason", "terminated", "signum", "expired"),
    "celery.worker.request:Request._already_revoked": (),
    "celery.worker.request:Request._context": (),
    "celery.worker.request:Request.maybe_expire": (),
    "celery.worker.state:active_requests": (),
    "celery.worker.state:reserved_requests": (),
    "celery.worker.state:revoked": (),
    "celery.worker.state:should_stop": (),
    "celery.worker.state:should_terminate": (),
    "celery.worker.state:task_ready": (),
}
"""The undocumented parts of Celery that a worker uses. Overridden methods have their parameters."""


def check(app: Celery) -> None:
    """End a starting worker whose set-up cannot work. Celery would only log any other exception, and continue."""
    if problem := _find_problem(app):
        raise SystemExit(f"punctual: {problem}")


def _find_problem(app: Celery) -> str | None:
    if celery.VERSION[:2] < MIN_CELERY:
        return f"Celery {celery.__version__} is too old. Install Celery 5.4 or newer"
    if changed := [name for name, parameters in INTERNALS.items() if not _exists(name, parameters)]:
        return (
            f"Celery {celery.__version__} has changed {', '.join(changed)}, which `connect` needs."
            " Upgrade the package punctual, or install the previous version of Celery"
        )
    if not hasattr(socket, "AF_UNIX"):
        return "a connected worker cannot run on Windows. Use Linux, macOS or WSL"
    if (broker := app.connection_for_write().transport.driver_type) not in BROKERS:
        return f"the app's broker is of the type {broker}. Use RabbitMQ or Redis, and share it with Punctual"
    if not {"json", "application/json"}.intersection(app.conf.accept_content):
        return "this worker would reject Punctual's messages. Add 'json' to the setting `accept_content`"
    return None


def _exists(name: str, parameters: tuple[str, ...]) -> bool:
    module, _, attribute = name.partition(":")
    try:
        value = operator.attrgetter(attribute)(importlib.import_module(module))
    except (ImportError, AttributeError):
        return False
    return not parameters or tuple(unwrapping.read_signature(value, follow_wrapped=True).parameters) == parameters
