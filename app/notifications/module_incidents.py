"""The incidents that are open while a worker runs without a task module, because it could not import it."""

from datetime import datetime

from sqlalchemy import exists, literal_column
from sqlalchemy.orm import Session

from app import shards
from app.messages import BROKEN_MODULE
from app.models import Node
from app.monitoring import nodes
from app.tasks.system import problem_tasks

_HAS_BROKEN_MODULE = exists().where(Node.details.has_key(literal_column("'broken_modules'")))
NEEDS_UPDATE = _HAS_BROKEN_MODULE | problem_tasks.MAY_HAVE_INCIDENT


def update_incidents(session: Session, now: datetime) -> int:
    """Open, update and close the incidents. Return the number of changes."""
    workers = nodes.accepting_workers(session, now)
    # Without a worker, as during a restart, nothing shows that a module works again. All shards have the same modules.
    if not workers or shards.current() != shards.FIRST:
        return 0
    reasons = {
        f"{BROKEN_MODULE}.{name}"[:200]: f"{problem} Its tasks wait. Correct it, and run `punctual reload`."
        for worker in workers
        for name, problem in worker.details.get("broken_modules", {}).items()
    }
    description = "Paused while a worker cannot import a module of PUNCTUAL_TASK_MODULES."
    return problem_tasks.update_all(session, now, reasons, target=BROKEN_MODULE, description=description)
