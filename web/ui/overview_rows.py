"""Orders the problems of the overview, and merges those that the diagnosis and the incidents both have."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from uuid import UUID

from app import queries
from app.enums import Health, ObstacleKind, TaskState
from app.monitoring import causes
from app.problems import diagnosis
from app.problems.problem import Part, Problem
from web.ui import incidents


@dataclass(kw_only=True)
class Rows:
    """The rows in their order on the page."""

    outages: list[Problem] = field(default_factory=list)
    failures: list[incidents.Problem]
    others: list[Problem] = field(default_factory=list)
    explanations: dict[int, list[Problem]] = field(default_factory=dict)
    """The problems that are shown inside a row of `failures`, by its index."""


def arrange(
    found: Sequence[Problem], failures: Sequence[incidents.Problem], health: Mapping[UUID, queries.TaskHealth]
) -> Rows:
    """Return the rows. `health` is that of the tasks in the open `failures`."""
    rows = Rows(failures=[row for row in failures if not any(_repeats(row, problem) for problem in found)])
    for problem in found:
        if problem.is_outage:
            rows.outages.append(problem)
            continue
        if problem.paused_names:
            if unlisted := _unlisted_names(problem, rows.failures):
                rows.others.append(diagnosis.auto_paused(unlisted))
            continue
        shown = _shown_tasks(problem, rows.failures, health)
        cause = problem.tasks
        if not shown:
            rows.others.append(problem)
        elif cause is None or cause.count <= len(shown):
            rows.explanations.setdefault(min(shown.values()), []).append(problem)
        else:  # it also concerns tasks that have not failed yet, so name these
            examples = [each for each in cause.examples if each.id not in shown] or cause.examples
            rows.others.append(replace(problem, tasks=replace(cause, examples=examples)))
    rows.others.sort(key=lambda problem: (problem.is_warning, problem.part == Part.TASKS))
    return rows


def _repeats(row: incidents.Problem, problem: Problem) -> bool:
    """Return whether a row of incidents only restates a problem of the system."""
    if problem.subject:
        return problem.subject == row.group.incidents[0].subject
    lacks_worker = problem.kind == ObstacleKind.NO_WORKER and problem.queue is not None
    return lacks_worker and row.group.incidents[0].cause_code == causes.no_worker(str(problem.queue)).code


def _unlisted_names(auto_paused: Problem, failures: Sequence[incidents.Problem]) -> list[str]:
    """Return the tasks that Punctual has paused, and that no row shows as paused."""
    rows = [row for row in failures if row.status == Health.PAUSED]
    listed = {incident.task_name for row in rows for incident in row.group.incidents}
    return [name for name in auto_paused.paused_names if name not in listed]


def _shown_tasks(
    problem: Problem, failures: Sequence[incidents.Problem], health: Mapping[UUID, queries.TaskHealth]
) -> dict[UUID, int]:
    """Return the index of the row for each listed task that has a problem."""
    shown: dict[UUID, int] = {}
    for index, row in enumerate(failures):
        for incident in row.group.incidents if row.group.is_open else ():
            its = health.get(incident.task_id)
            obstacles = its.obstacles if its and its.state == TaskState.ACTIVE else []
            if any(each.message == problem.message for each in obstacles):
                shown.setdefault(incident.task_id, index)
    return shown
