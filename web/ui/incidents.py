"""The page of incidents: open ones by cause, and resolved ones. Failed runs of both can be retried."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from uuid import UUID

import flask
import marshmallow as ma
from sqlalchemy.orm import Session

from app import db, errors, queries, schemas
from app.enums import Health, IncidentKind, RunState
from app.models import Incident
from app.monitoring import causes, dismissals
from app.notifications import deliveries
from app.queries import IncidentGroup, TaskHealth
from app.queries.previews import incident_was_open
from app.tasks.actions import bulk_retries
from app.tasks.actions.bulk_retries import Selection
from web.access import auth
from web.schemas import common as web_schemas
from web.shards import bulk as shard_bulk
from web.ui import filters, form_values, once, previews, rendering
from web.ui.rendering import blp, page, redirect_back

LIMIT = 50

QUERY = web_schemas.IncidentsQuerySchema(only=("cause", "after"), unknown=ma.EXCLUDE)
"""The filters of the page."""

RECENT = timedelta(days=1)
"""For how long after an incident was resolved the pages offer to retry its failed runs."""


@dataclass(frozen=True, kw_only=True)
class FailedRuns:
    """The failed runs of a group of incidents that were not retried."""

    number: int
    repeated: int
    """How many of them were already repeated with other arguments."""
    filters: dict[str, str]
    """The query parameters that select them in the list of runs and for a retry."""


@dataclass(frozen=True, kw_only=True)
class Problem:
    """A row of the list of problems."""

    group: IncidentGroup
    failed: FailedRuns | None
    """None for other kinds of incidents."""
    health: TaskHealth | None
    """The health of the first task."""
    notified: list[deliveries.Delivery]
    """The deliveries about the listed incidents, one for each contact."""

    @property
    def is_delay(self) -> bool:
        return self.group.kind in {IncidentKind.LATE, IncidentKind.MISSED}

    @property
    def pause_helps(self) -> bool:
        return all(incident.cause_code not in causes.OF_PUNCTUAL for incident in self.group.incidents)

    @property
    def status(self) -> str:
        """Return the health of the tasks, or the kind of the incidents."""
        if not self.group.is_open:
            return "resolved"
        if self.group.incidents[0].is_system_problem:
            return "system"
        is_paused = self.group.tasks == 1 and self.health is not None and self.health.status == Health.PAUSED
        if is_paused or self.group.kind == IncidentKind.PAUSED:
            return Health.PAUSED
        return Health.FAILING if self.group.kind == IncidentKind.FAILED else self.group.kind


@blp.get("/incidents")
def incidents() -> flask.Response:
    """List open incidents by cause, the open incidents of one cause, or resolved incidents."""
    query = schemas.load(QUERY, rendering.query_parameters())
    cause, after = query.get("cause"), query["after"]
    is_open = flask.request.args.get("state") != "resolved"
    with auth.reading() as session:
        groups: list[IncidentGroup] = []
        more = 0
        if is_open and not cause:
            groups, more = queries.incident_groups(session, LIMIT)
        elif not is_open and not after:
            groups = recovered(session, db.now(session), LIMIT)
        problems = list_problems(session, groups)
        found = queries.incidents(session, is_open=is_open, cause=cause, limit=LIMIT, after=after)
        notified = deliveries.of_incidents(session, found.items if cause or not is_open else ())
    return page("incidents", notified=notified, problems=problems, more=more, page=found, is_open=is_open, cause=cause)


@blp.post("/tasks/<uuid:task_id>/dismiss")
@once.view
def dismiss_failure(task_id: UUID) -> flask.Response:
    """Dismiss the incidents of a task about past delays, or all of them if it has no run left."""
    with auth.transaction() as session:
        task = queries.task(session, task_id)
        was_shown = (Incident.task_id == task.id) & incident_was_open(previews.as_of())
        number = dismissals.dismiss_matching(session, db.now(session), was_shown)
        if not number and queries.incidents(session, is_open=True, task_id=task_id, limit=1, after=None).items:
            raise errors.Conflict(f"Nothing was dismissed. The problem may have occurred again. {dismissals.ONGOING}")
    return redirect_back("Incident dismissed.", flask.url_for("ui.show_task", task_id=task_id))


@blp.post("/incidents/dismiss")
def dismiss_cause() -> flask.Response:
    """Dismiss the incidents with one cause."""
    form_values.check_action_filters(flask.request.args, ("cause",))
    cause = schemas.load(QUERY, {"cause": flask.request.args.get("cause", "")})["cause"]
    was_shown = (Incident.cause == cause) & incident_was_open(previews.as_of())
    numbers = shard_bulk.in_each(partial(dismissals.dismiss_matching, condition=was_shown))
    number, rest = sum(numbers), " Repeat this for the rest." if dismissals.MAX_DISMISSED in numbers else ""
    return redirect_back(f"{filters.count(number, 'incident')} dismissed.{rest}", flask.url_for("ui.incidents"))


def recovered(session: Session, now: datetime, limit: int) -> list[IncidentGroup]:
    """Return the groups of failures that were resolved recently."""
    groups, _ = queries.incident_groups(session, limit, resolved_since=now - RECENT)
    return [group for group in groups if group.kind == IncidentKind.FAILED]


def list_problems(session: Session, groups: Sequence[IncidentGroup]) -> list[Problem]:
    """Return a row for each group: problems of active tasks, then of paused ones, then resolved problems.

    Leave out resolved groups whose failed runs were all retried.
    """
    selections = {number: selection for number, group in enumerate(groups) if (selection := _selection(group))}
    failed = dict(zip(selections, failed_runs(session, list(selections.values())), strict=True))
    health = queries.health(session, [group.incidents[0].task_id for group in groups])
    notified = deliveries.of_incidents(session, (each for group in groups for each in group.incidents))
    problems = [
        Problem(
            group=group,
            failed=failed.get(number),
            health=health.get(group.incidents[0].task_id),
            notified=_one_per_contact(sent for each in group.incidents for sent in notified[each.id]),
        )
        for number, group in enumerate(groups)
    ]
    listed = [each for each in problems if each.group.is_open or (each.failed and each.failed.number)]
    return sorted(listed, key=lambda each: (not each.group.is_open, each.status == Health.PAUSED))


def _one_per_contact(sent: Iterable[deliveries.Delivery]) -> list[deliveries.Delivery]:
    """Return a delivery for each contact. An undelivered message takes precedence."""
    by_contact: dict[str, deliveries.Delivery] = {}
    for delivery in sent:
        if delivery.contact not in by_contact or delivery.state != "delivered":
            by_contact[delivery.contact] = delivery
    return list(by_contact.values())


def _selection(group: IncidentGroup) -> Selection | None:
    if group.kind != IncidentKind.FAILED or group.first_slot is None or group.last_slot is None:
        return None
    is_shared = group.tasks > 1
    return Selection(
        since=group.first_slot,
        until=group.last_slot,
        task_id=None if is_shared else group.incidents[0].task_id,
        cause=group.cause if is_shared else None,
    )


def failed_runs(session: Session, selections: Sequence[Selection]) -> list[FailedRuns]:
    """Return the number of failed runs in each selection."""
    counts = bulk_retries.count(session, selections)
    return [
        FailedRuns(number=count.runs, repeated=count.repeated, filters=_filters(selection))
        for count, selection in zip(counts, selections, strict=True)
    ]


def _filters(selection: Selection) -> dict[str, str]:
    period = {"since": selection.since.isoformat(), "until": selection.until.isoformat()}
    subject = {"task_id": str(selection.task_id)} if selection.task_id else {"cause": str(selection.cause)}
    return period | subject | {"state": str(RunState.FAILED)}
