"""The forecast: the load in each minute of the next day, the runs that would start late, and why.

One short transaction reads `groups` of similar tasks, and the workers. Everything else is pure and runs after it:
`queue_model` runs a `simulation` for each of the `stages` at which runs wait, `calculation` makes an `outlook` of it,
and `explanation` finds the causes of late periods. A beat stores the outlook every minute.
"""

import json
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from pydantic import TypeAdapter
from sqlalchemy import ColumnElement, select
from sqlalchemy.dialects.postgresql import insert as upsert
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.access import actors
from app.enums import NodeKind
from app.forecast import agenda, calculation, groups, limits, resources
from app.forecast.groups import Group
from app.forecast.outlook import Outlook
from app.forecast.queue_model import Pool
from app.models import Node, StoredForecast
from app.monitoring import nodes
from app.monitoring.bottlenecks import Capacity
from app.runs.limits import Usage, usage

DAY = 1440
"""The default length of an outlook in minutes."""

MINUTE = timedelta(minutes=1)
MICROSECOND = timedelta(microseconds=1)

MAX_AGE = 10 * MINUTE
"""If the stored forecast starts earlier, no beat updates it, and a new one is computed for each request."""

MAX_LIVE_AGENDA = 1_000
"""Tasks up to which the agenda is computed for each request, so that it shows a new task at once."""

ANNOUNCED = (*Capacity, "event_loops", "host_places", "cores", "short_load", "max_load", "least", "growth")
"""The numbers that each worker announces about its places, see `workers.node.announcements`."""

_STORED = TypeAdapter(Outlook)


@dataclass(frozen=True, kw_only=True)
class ForecastInput:
    """The tasks, workers and limits from which an outlook is computed."""

    start: datetime
    minutes: int
    groups: Sequence[Group]
    pools: Sequence[Pool]
    limits: Collection[Usage]

    def compute(self) -> Outlook:
        """Compute the outlook. This takes a few seconds for 100,000 tasks, so call it outside of transactions."""
        external = settings.load().external_queues
        merged = resources.merge_small(self.groups)
        spread_groups = limits.spread_runs(merged, self.limits)
        computed = calculation.compute(spread_groups, self.pools, self.start, self.minutes, external)
        return replace(computed, bursts=limits.bursts(merged, self.limits, self.start, self.minutes))


@shards.reads_everywhere
def read(
    session: Session, now: datetime, minutes: int = DAY, condition: ColumnElement[bool] | None = None
) -> ForecastInput:
    """Read the tasks that the session's actor may see, for an outlook that starts at the next whole minute.

    A daily task that is due in the current minute still counts once, in the last minute of an outlook of a day.
    """
    start = (now + MINUTE - MICROSECOND).replace(second=0, microsecond=0)
    return ForecastInput(
        start=start,
        minutes=minutes,
        groups=groups.read(session, start, minutes, condition),
        pools=_pools(session),
        limits=usage(session),
    )


def current(begin: Callable[[], AbstractContextManager[Session]], minutes: int = DAY) -> Outlook:
    """Return the stored forecast, or compute one if the actor is restricted, or if the stored one is old or shorter.

    `begin` opens a transaction of the actor.
    """
    with begin() as session:
        if minutes == DAY and (forecast := stored(session)):
            return forecast
        forecast_input = read(session, db.now(session), minutes)
    return forecast_input.compute()


def stored(session: Session) -> Outlook | None:
    """Return the stored forecast. None if it is old, or if the actor may not see all tasks."""
    actor = actors.current(session)
    content = None if actor and actor.is_restricted else session.scalar(select(StoredForecast.content))
    if content is None:
        return None
    forecast = _STORED.validate_python(json.loads(zlib.decompress(content)))
    return forecast if abs(db.now(session) - forecast.start) < MAX_AGE else None


def store() -> None:
    """Compute the forecast for all tasks and store it."""
    with db.transaction() as session:
        forecast_input = read(session, db.now(session))
    is_large = sum(group.tasks for group in forecast_input.groups) > MAX_LIVE_AGENDA
    save(replace(forecast_input.compute(), agenda=compute_agenda(db.transaction) if is_large else None))


def compute_agenda(
    begin: Callable[[], AbstractContextManager[Session]],
    condition: ColumnElement[bool] | None = None,
    names: int = agenda.MAX_NAMES,
) -> agenda.Agenda:
    """Compute the agenda of the tasks that match a condition. `begin` opens a transaction."""
    with begin() as session:
        start = db.now(session).replace(second=0, microsecond=0)
        task_groups = groups.read(session, start, agenda.HOURS * 60, condition, names=names)
    return agenda.compute(task_groups, start, names)


def save(forecast: Outlook) -> None:
    """Replace the stored forecast."""
    text = json.dumps(_STORED.dump_python(forecast, mode="json"))  # unlike pydantic, this keeps infinite waits
    row = upsert(StoredForecast).values(id=1, content=zlib.compress(text.encode()))
    with db.transaction() as session:
        session.execute(row.on_conflict_do_update(index_elements=["id"], set_={"content": row.excluded.content}))


def _pools(session: Session) -> list[Pool]:
    """Return the processes of the live workers, including those that autoscaling may add, grouped by their queues."""
    now = db.now(session)
    workers = defaultdict(list)
    for node in session.scalars(select(Node).where(Node.kind == NodeKind.WORKER)):
        if nodes.is_present(node, now):
            workers[frozenset(node.details["queues"])].append(node.details)
    return [_pool(queues, details) for queues, details in workers.items()]


def _pool(queues: frozenset[str], workers: Sequence[Mapping[str, Any]]) -> Pool:
    places = {name: sum(int(each.get(name, 0)) for each in workers) for name in ANNOUNCED}
    return Pool(
        queues=queues,
        processes=places[Capacity.POOL],
        places=places,
        bounds=workers[-1].get("bounds", {}),
        cooldown=workers[-1].get("cooldown", 0.0),
    )
