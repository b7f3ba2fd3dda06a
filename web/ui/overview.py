"""The overview: whether all tasks work, what is wrong, and how many runs there are."""

import math
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from zoneinfo import ZoneInfo

import flask
from sqlalchemy.orm import Session

from app import errors, forecast, queries
from app.enums import Health, RunState, TaskState
from app.json_values import format_time
from app.monitoring import nodes
from app.monitoring.statistics import durations, rollups
from app.problems import diagnosis
from app.problems.problem import Problem
from app.queries import obstacles, visible_runs
from app.queries.incidents import AffectedTasks
from app.runs import limits
from app.tasks.calendars import calendars
from web.access import auth
from web.incoming import lists
from web.ui import charts, incidents, overview_rows, previews, rendering
from web.ui.filters import count
from web.ui.rendering import blp, page
from web.ui.system import notifications

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
SHOWN_AFTER = timedelta(minutes=1)
"""A limit is shown if it has held a run for longer than this."""

NEW_FOR = timedelta(hours=6)
"""A younger installation shows the last hour at first, because most of a day would be empty."""

MAX_ROWS = 6
"""Maximum number of rows in each list."""


@dataclass(frozen=True, kw_only=True)
class Period:
    """A period that the figures and the chart cover."""

    mark: timedelta
    """The time between two labels on the axis. The period starts at a multiple of it."""
    marks: int
    step: timedelta
    """The time that a bar covers."""
    label: str
    """The format of the labels."""


PERIODS = {
    "1h": Period(mark=timedelta(minutes=5), marks=12, step=timedelta(minutes=1), label="%H:%M"),
    "24h": Period(mark=HOUR, marks=24, step=timedelta(minutes=15), label="%H:%M"),
    "7d": Period(mark=DAY, marks=7, step=timedelta(hours=2), label="%a %-d"),
}


@blp.get("/")
def overview() -> flask.Response:
    """Show what is wrong, then the figures of a period."""
    with auth.transaction() as session:
        first_minute, now = rollups.span(session)
        usual = "24h" if now - first_minute > NEW_FOR else "1h"
        period = PERIODS.get(flask.request.args.get("period", usual), PERIODS[usual])
        system = _system(session, now)
        system["calendar_warnings"] = calendars.ending_warnings(session, now)
    zone = rendering.zone()
    *marks, end = _marks(now, period, zone)
    with auth.reading() as session:
        previews.note_time(session, now)
        tasks = _tasks(session, now)
        rows = _rows(session, system["found"], tasks.pop("problems"))
    steps = {"start": marks[0], "step": period.step, "count": math.ceil((end - marks[0]) / period.step)}
    figures, volumes = _figures(now, period.mark * period.marks, steps)
    link = partial(_runs_of, step=period.step, address=flask.url_for("ui.all_runs"))
    flask.g.incidents = sum(tasks["affected"].values()) + tasks["system_problems"]
    return page(
        "overview",
        **system,
        **tasks,
        verdict=_verdict(system["found"], system["blocked"], tasks),
        rows=rows,
        max_rows=MAX_ROWS,
        figures=figures,
        since=format_time(rollups.first_minute(now, period.mark * period.marks)),
        chart=charts.volumes(volumes, zone, link) if volumes else None,
        marks=[_label(mark.astimezone(zone), period) for mark in marks],
        period=period,
        periods=PERIODS,
    )


def _figures(
    now: datetime, period: timedelta, steps: Mapping[str, Any]
) -> tuple[rollups.Punctuality | None, list[rollups.Volume]]:
    """Return the figures and the bars of a period, or none if a restricted key has too many runs to count."""
    actor = auth.actor()
    if actor and actor.is_restricted:
        try:
            return lists.read(visible_runs.figures, {"now": now, "period": period, **steps}, lists.PERIOD)
        except (errors.TimedOut, errors.RateLimited):
            return None, []
    with auth.reading() as session:
        return rollups.punctuality(session, now, period), rollups.volumes(session, **steps)


def _system(session: Session, now: datetime) -> dict[str, Any]:
    """Return the running processes, the queues, the diagnosis and the warnings about notifications."""
    cluster = queries.cluster(session, now)
    found = diagnosis.find(session, cluster)
    beats = [node for node in cluster.beats if nodes.is_present(node, now)]
    workers = [node for node in cluster.workers if nodes.is_present(node, now)]
    return {
        **notifications.warnings(session, cluster.beats),
        "found": found,
        "blocked": obstacles.count_blocked(session) if any(problem.tasks for problem in found) else 0,
        "queues": cluster.queues,
        "beats": beats,
        "workers": workers,
    }


def _tasks(session: Session, now: datetime) -> dict[str, Any]:
    """Return the tasks with problems, and the tasks that run now or next."""
    groups, more = queries.incident_groups(session, MAX_ROWS)
    groups += [group for group in incidents.recovered(session, now, MAX_ROWS) if group.tasks > 1]
    affected = queries.affected_tasks(session)
    running = queries.runs(session, state=RunState.RUNNING, limit=MAX_ROWS, after=None).items
    running_count = len(running)
    if running_count == MAX_ROWS:  # the counts of the queues include system tasks, which the list leaves out
        running_count = queries.count_runs(session, sys.maxsize, state=RunState.RUNNING)
    return {
        "problems": incidents.list_problems(session, groups),
        "more": more,
        "counts": queries.bounded_health_counts(session),
        "affected": _by_health([each for each in affected if not each.is_system]),
        "system_problems": sum(each.number for each in affected if each.is_system),
        "limits": [
            each for each in limits.usage(session) if each.waiting and not each.name.startswith(limits.RETRY_PREFIX)
        ],
        "full_since": now - SHOWN_AFTER,
        "slow": durations.slow_tasks(session, now),
        "running": running,
        "running_count": running_count,
        "usual": durations.task_durations(session, [run.task_id for run in running]),
        "coming": queries.tasks(session, state=TaskState.ACTIVE, order="next", limit=MAX_ROWS, after=None).items,
        "forecast": forecast.stored(session),
    }


def _rows(session: Session, found: Sequence[Problem], failures: Sequence[incidents.Problem]) -> overview_rows.Rows:
    task_ids = [each.task_id for row in failures for each in row.group.incidents]
    health = queries.health(session, task_ids) if found and task_ids else {}
    return overview_rows.arrange(found, failures, health)


def _by_health(affected: Sequence[AffectedTasks]) -> dict[Health, int]:
    """Return the number of tasks with open incidents by their health. Tasks with missed runs count as late, even if
    they have finished."""
    numbers = {Health.FAILING: 0, Health.LATE: 0, Health.PAUSED: 0}
    for each in affected:
        numbers[each.health if each.health in numbers else Health.LATE] += each.number
    return numbers


def _verdict(found: Sequence[Problem], blocked: int, tasks: Mapping[str, Any]) -> list[str]:
    """Return the headline and the sentences below it. During an outage, no task is called healthy."""
    outage = next((problem for problem in found if problem.is_outage), None)
    affected = tasks["affected"]
    sentences = []
    if outage:
        sentences.append(outage.message.removesuffix("."))
    if text := _affected_text(affected):
        sentences.append(text)
    if blocked:
        sentences.append(f"{count(blocked, 'task')} cannot run")
    if (found or tasks["system_problems"]) and not sentences:
        sentences.append("The system needs attention")
    if not outage and (healthy := _healthy_text(tasks["counts"], affected, blocked)):
        sentences.append(healthy)
    return sentences or ["All tasks have finished"]


def _affected_text(affected: Mapping[Health, int]) -> str:
    """Return how many tasks have open incidents."""
    kinds = {health: number for health, number in affected.items() if number}
    if len(kinds) > 1:
        parts = ", ".join(f"{number:,} {health}" for health, number in kinds.items())
        return f"{sum(kinds.values()):,} tasks have problems: {parts}"
    words = {Health.PAUSED: "paused with open incidents"}
    return "".join(_tasks_are(number, "task", words.get(health, health)) for health, number in kinds.items())


def _healthy_text(counts: Mapping[Health, int], affected: Mapping[Health, int], blocked: int) -> str:
    """Return how many tasks have no incident or obstacle, or an empty string if none is active or paused."""
    healthy, paused = counts[Health.HEALTHY], counts[Health.PAUSED] - affected[Health.PAUSED]
    if not isinstance(healthy, queries.AtLeast):
        healthy = max(0, healthy - blocked)
    noun = "other task" if blocked or any(affected.values()) else "task"
    if healthy and paused > 0:
        more = " more" if any(affected.values()) else ""  # the headline may count paused tasks with problems
        return f"{_tasks_are(healthy, noun, 'healthy')}, {paused:,}{more} {'is' if paused == 1 else 'are'} paused"
    if healthy > 1 and noun == "task":
        return f"All {healthy:,} tasks are healthy"
    state, number = ("healthy", healthy) if healthy else ("paused", paused)
    return _tasks_are(number, noun, state) if number > 0 else ""


def _tasks_are(number: int, noun: str, state: str) -> str:
    return f"{count(number, noun)} {'is' if number == 1 else 'are'} {state}"


def _marks(now: datetime, period: Period, zone: ZoneInfo) -> list[datetime]:
    """Return the times of the marks, and the end of the period: that of the reader's current 5 minutes, hour or day."""
    local = now.astimezone(zone)
    last = local.replace(
        minute=local.minute // 5 * 5 if period.mark < HOUR else 0,
        hour=0 if period.mark == DAY else local.hour,
        second=0,
        microsecond=0,
    )
    if period.mark < DAY:  # a day may have 23 or 25 hours, so days are counted in local time
        last = last.astimezone(UTC)
    return [(last + number * period.mark).astimezone(UTC) for number in range(1 - period.marks, 2)]


def _label(mark: datetime, period: Period) -> str:
    """Return the text below a mark of the axis. Most marks have none, because a phone has no room for them."""
    is_shown = mark.minute % 10 == 0 if period.mark < HOUR else mark.hour % 3 == 0
    return f"{mark:{period.label}}" if is_shown else ""


def _runs_of(part: rollups.Volume, step: timedelta, address: str) -> str:
    """Return the address of the list of runs that a bar counts. `url_for` would take a tenth of the page's time."""
    until = part.start + step - timedelta(milliseconds=1)
    state = f"&state={RunState.FAILED}" if part.failed else ""
    return f"{address}?since={format_time(part.start)}&until={format_time(until)}{state}"
