"""The forecast: the load in each minute of the next day, the runs that would start late, and why.

`batches` of short transactions read `groups` of similar tasks. Everything else is pure and runs after them:
`queue_model` runs a `simulation` for each of the `stages` at which runs wait, `calculation` makes an `outlook` of it,
and `explanation` finds the causes of late periods. A beat stores the outlook every minute, and a `baseline` for dry
runs. Only a beat reads all due tasks.
"""

import json
import zlib
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from pydantic import TypeAdapter
from sqlalchemy import select
from sqlalchemy.dialects.postgresql import insert as upsert
from sqlalchemy.orm import Session

from app import db, settings, shards
from app.access import actors
from app.enums import NodeKind
from app.forecast import agenda, baseline, batches, calculation, limits, resources
from app.forecast.baseline import Baseline
from app.forecast.calculation import Workload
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

MAX_LIVE_TASKS = 2_000
"""Due tasks up to which a dry run or a forecast of less than a day reads them all, instead of using stored results."""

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
    groups: Iterable[Group]
    """They are iterated several times."""
    pools: Sequence[Pool]
    limits: Collection[Usage]
    left_out: int = 0
    """See `Reading.left_out`."""

    def add_up(self) -> Workload:
        spread_groups = limits.spread_runs(resources.merge_small(self.groups), self.limits)
        return calculation.add_up(spread_groups, self.start, self.minutes, settings.load().external_queues)

    def compute(self, workload: Workload | None = None) -> Outlook:
        """Compute the outlook. This takes a few seconds for 100,000 tasks, so call it outside of transactions.

        `workload` is the result of `add_up`, if the caller has it.
        """
        computed = calculation.compute(workload or self.add_up(), self.pools, settings.load().external_queues)
        bursts = limits.bursts(self.groups, self.limits, self.start, self.minutes)
        return replace(computed, bursts=bursts, skipped_tasks=computed.skipped_tasks + self.left_out)


def start_after(now: datetime) -> datetime:
    """Return the next whole minute. A daily task of the current minute then counts in the last minute of the day."""
    return (now + MINUTE - MICROSECOND).replace(second=0, microsecond=0)


def read(
    session: Session,
    now: datetime,
    minutes: int = DAY,
    wanted: batches.Filter = batches.ALL,
    size: int | None = None,
) -> ForecastInput:
    """Read one batch of the tasks that the session's actor may see, for an outlook from the next whole minute."""
    start = start_after(now)
    return _with_workers(session, start, minutes, batches.read_first(session, start, minutes, wanted, size=size))


@shards.reads_everywhere
def _with_workers(session: Session, start: datetime, minutes: int, reading: batches.Reading) -> ForecastInput:
    return ForecastInput(
        start=start,
        minutes=minutes,
        groups=reading.groups,
        pools=_pools(session),
        limits=usage(session),
        left_out=reading.left_out,
    )


def current(begin: Callable[[], AbstractContextManager[Session]], minutes: int = DAY) -> Outlook:
    """Return the stored forecast, or compute one if the actor is restricted, or if the stored one is old.

    A shorter forecast is computed too, unless it has many tasks. `begin` opens a transaction of the actor.
    """
    with begin() as session:
        forecast = stored(session)
        if forecast and minutes == DAY:
            return forecast
        forecast_input = read(session, db.now(session), minutes, size=MAX_LIVE_TASKS if forecast else None)
    if forecast and forecast_input.left_out:
        return forecast.shorten(forecast_input.start, minutes)
    return forecast_input.compute()


def stored(session: Session) -> Outlook | None:
    """Return the stored forecast. None if it is old, or if the actor may not see all tasks."""
    actor = actors.current(session)
    content = None if actor and actor.is_restricted else session.scalar(select(StoredForecast.content))
    if content is None:
        return None
    forecast = _STORED.validate_python(json.loads(zlib.decompress(content)))
    return forecast if abs(db.now(session) - forecast.start) < MAX_AGE else None


def stored_baseline(session: Session) -> Baseline | None:
    """Return the stored loads of the actor's queues. None if they are old, or if the actor is restricted to labels."""
    actor = actors.current(session)
    if actor and actor.labels:
        return None
    with shards.beside(session, shards.FIRST) as first:
        content = first.scalar(select(StoredForecast.baseline))
    if content is None:
        return None
    found = baseline.decode(content)
    if abs(db.now(session) - found.start) >= MAX_AGE:
        return None
    return found.for_queues(actor.queues) if actor and actor.queues is not None else found


def store(pace: batches.Pace | None = None) -> None:
    """Compute the forecast for all tasks and store it."""
    pace = pace or batches.Pace()
    # Dry runs add the tasks that were created after this time. A task that is being created now may be missing
    # or count twice, until the next forecast.
    now = db.run_in_transaction(db.now)
    start = start_after(now)
    reading = batches.read_all(start, DAY, pace)
    with db.transaction() as session:
        forecast_input = _with_workers(session, start, DAY, reading)
    workload = forecast_input.add_up()
    forecast = replace(forecast_input.compute(workload), stored_at=now)
    if reading.tasks > MAX_LIVE_AGENDA:
        minute = now.replace(second=0, microsecond=0)
        named = batches.read_all(minute, agenda.HOURS * 60, pace, names=agenda.MAX_NAMES)
        forecast = replace(forecast, agenda=agenda.compute(named.groups, minute))
    loads = None
    if reading.tasks > MAX_LIVE_TASKS:
        loads = Baseline(start=start, read_at=now, loads=baseline.condense(workload.loads))
    save(forecast, loads)


def compute_agenda(
    begin: Callable[[], AbstractContextManager[Session]],
    wanted: batches.Filter = batches.ALL,
    names: int = agenda.MAX_NAMES,
    period: tuple[datetime, datetime] | None = None,
) -> agenda.Agenda:
    """Compute the agenda of one batch of the due tasks. `begin` opens a transaction."""
    with begin() as session:
        start = db.now(session).replace(second=0, microsecond=0)
        reading = batches.read_first(session, start, agenda.HOURS * 60, wanted, names=names)
    minutes = agenda.minutes_between(start, *period) if period else agenda.NEXT_DAY
    return agenda.compute(reading.groups, start, names, reading.left_out, minutes)


def of_tasks(begin: Callable[[], AbstractContextManager[Session]], whole: Outlook, wanted: batches.Filter) -> Outlook:
    """Return the part of a forecast that concerns some tasks. `begin` opens a transaction."""
    with begin() as session:
        forecast_input = read(session, whole.start, whole.minutes, wanted)
    return whole.for_part(forecast_input.compute())


def save(forecast: Outlook, loads: Baseline | None = None) -> None:
    """Replace the stored forecast."""
    text = json.dumps(_STORED.dump_python(forecast, mode="json"))  # unlike pydantic, this keeps infinite waits
    values = {"content": zlib.compress(text.encode()), "baseline": loads.encode() if loads else None}
    row = upsert(StoredForecast).values(id=1, **values)
    with db.transaction() as session:
        session.execute(
            row.on_conflict_do_update(index_elements=["id"], set_={key: row.excluded[key] for key in values})
        )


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
