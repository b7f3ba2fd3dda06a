"""A known reason why a task, or the whole system, cannot work. The two that concern both are worded here."""

from dataclasses import dataclass

from app import settings
from app.enums import ObstacleKind
from app.settings import hints

MODULE_REMEDY = "Correct the module, and run `punctual reload`. Runs wait until then."


@dataclass(frozen=True, kw_only=True)
class Obstacle:
    """Its texts are whole sentences, without secrets."""

    kind: str
    message: str
    remedy: str

    @property
    def text(self) -> str:
        return f"{self.message} {self.remedy}"


def no_worker(queue: str) -> Obstacle:
    remedy = f"Start `punctual worker -Q {queue}`, or move its tasks to another queue."
    if hints.has_server():
        remedy = "Start Punctual on its machine, add the queue to PUNCTUAL_SERVER_QUEUES, or move its tasks."
    if queue in settings.load().external_queues:
        remedy = "Start the app's Celery worker."
    return Obstacle(kind=ObstacleKind.NO_WORKER, message=f"Queue {queue} has no worker.", remedy=remedy)


def broken_module(problem: str) -> Obstacle:
    """Return the obstacle for a sentence in a worker's `broken_modules`."""
    return Obstacle(kind=ObstacleKind.BROKEN_MODULE, message=problem, remedy=MODULE_REMEDY)
