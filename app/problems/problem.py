"""A problem of the system. `problems` has the table of their kinds."""

from dataclasses import dataclass, replace
from enum import StrEnum

from app import shards
from app.enums import IncidentSubject, TaskState
from app.models import Task
from app.monitoring.obstacle import Obstacle
from app.queries.obstacles import Cause


class Part(StrEnum):
    BEATS = "Beats"
    WORKERS = "Workers"
    QUEUES = "Queues"
    BROKER = "Broker"
    REDIS = "Redis"
    DATABASE = "Database"
    TASKS = "Tasks"


@dataclass(frozen=True, kw_only=True)
class Problem(Obstacle):
    """An obstacle of the system, or one that tasks share."""

    condition: str
    """When the problem exists, in Markdown for the manual."""
    message: str = "{message}"
    part: Part = Part.TASKS
    label: str = "Cannot run"
    """The state of that part, in a few words."""
    is_warning: bool = False
    """Whether runs still succeed, at worst late."""
    is_outage: bool = False
    """Whether it stops all tasks of its queue and its shard."""
    fails: str = ""
    """The check of `punctual doctor` that it fails. Monitors rely on the exit code, so other problems only warn."""
    warns: str = ""
    """The check that shows its warning, if that is not named after the part."""
    subject: IncidentSubject | None = None
    """The subject of the incidents that report the same problem."""
    name: str = ""
    """The name of its incident."""
    queue: str | None = None
    """None if it is not limited to one queue."""
    shard: int | None = None
    """None if all shards have it."""
    tasks: Cause | None = None
    """The tasks that have it as their own obstacle."""
    paused_names: tuple[str, ...] = ()
    """The tasks that Punctual has paused."""

    def of(self, **facts: str) -> "Problem":
        """Fill the facts into the texts of a kind."""
        texts = {field: getattr(self, field).format_map(facts) for field in ("message", "remedy", "label", "name")}
        return replace(self, **texts, queue=facts.get("queue"))

    def stops(self, task: Task) -> bool:
        if not self.is_outage or task.state != TaskState.ACTIVE:
            return False
        return self.queue in {None, task.queue} and self.shard in {None, shards.of_task(task.id)}
