"""The figures of a period for a restricted key. They are counted from its runs, because rollups mix all teams."""

from collections import Counter
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Interval, func, literal_column, select, text
from sqlalchemy.orm import Session

from app import models, shards
from app.models import Run
from app.monitoring.statistics import rollups
from app.queries.matching import task_terms


def figures(
    session: Session, now: datetime, period: timedelta, start: datetime, step: timedelta, count: int
) -> tuple[rollups.Punctuality, list[rollups.Volume]]:
    """Return the equivalents of `rollups.punctuality` and `rollups.volumes`."""
    since = rollups.first_minute(now, period)
    query: Any = select(
        func.date_bin(step, Run.scheduled_for, start).label("part"),
        (Run.scheduled_for >= since).label("is_in_period"),
        func.max(literal_column(rollups.LATENESS, Interval)).filter(text(rollups.STARTED)).label("worst"),
        *(func.count().filter(text(condition)).label(name) for name, condition in rollups.CONDITIONS.items()),
    ).where(Run.scheduled_for >= min(since, start), Run.scheduled_for <= now, ~models.is_system(Run))
    query, parameters = query.group_by("part", "is_in_period"), rollups.parameters(session, now)

    def count_runs(shard: Session) -> Any:
        return shard.execute(query.where(task_terms.candidates(shard).include(Run.task_id)), parameters).all()

    rows = [row for of_shard in shards.ask_each(session, count_runs) for row in of_shard]
    runs, failed = Counter[datetime](), Counter[datetime]()
    for row in rows:
        runs[row.part] += sum(getattr(row, state) for state in rollups.STATES)
        failed[row.part] += row.failed
    starts = [start + number * step for number in range(count)]
    rows = [row for row in rows if row.is_in_period]
    sums = {name: sum(getattr(row, name) for row in rows) for name in rollups.COUNTS}
    worst = max((row.worst for row in rows if row.worst is not None), default=None)
    volumes = [rollups.Volume(start=each, runs=runs[each], failed=failed[each]) for each in starts]
    return rollups.summarize(sums, worst), volumes
