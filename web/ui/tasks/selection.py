"""The tasks that an action of the task list or of an incident applies to."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from uuid import UUID

import flask
from sqlalchemy import select
from werkzeug.datastructures import MultiDict

from app import errors
from app.enums import Health, IncidentKind, TaskState
from app.models import Incident, Task
from app.queries.previews import incident_was_open, task_is_unchanged
from web.access import auth
from web.incoming import lists
from web.ui import form_values, previews, rendering
from web.ui.tasks import task_list

CHANGED = "Other tasks have joined this list. Nothing was changed. Check the list, and select the tasks again."


def task_ids() -> list[UUID]:
    """Return the ticked tasks, or those that match a cause or the filters of the list, and did so on the page."""
    form, args = flask.request.form, flask.request.args
    form_values.check_action_filters(args, ("action", "cause", "state"))
    if "matching" in form:
        address = urlsplit(form["matching"])
        if address.path != flask.url_for("ui.all_tasks"):
            raise errors.Malformed("The selection is not a list of tasks. Select the tasks again.")
        args = MultiDict(parse_qsl(address.query, keep_blank_values=True))
        form_values.check_action_filters(args, {"first", "total", *task_list.FilterSchema().fields})
    elif "cause" not in args:
        return form_values.selected_ids(form.getlist("task"))
    chosen, filters, problems = task_list.read_filters(rendering.query_parameters(args))
    # with room for the tasks that came after the page was read
    options = {"chosen": chosen | {"limit": 2 * task_list.MAX_FOUND, "after": None}, "filters_": filters}
    found, _ = lists.read(task_list.find, options, lists.TASKS, fresh=True)
    ids = _shown([task.id for task in found.items], chosen | filters)
    if problems or found.next or len(ids) > task_list.MAX_FOUND:  # an ignored filter would select other tasks
        raise errors.Malformed(" ".join(problems) or f"Select at most {task_list.MAX_FOUND:,} tasks. {lists.TASKS}")
    if len(ids) > args.get("total", len(ids), int):  # nothing records since when a task cannot run
        raise errors.Conflict(CHANGED)
    return ids


def _shown(ids: list[UUID], filters: Mapping[str, Any]) -> list[UUID]:
    """Return those of the matching tasks that already matched when the page was read."""
    as_of = previews.as_of()
    was_completed = filters.get("health") == Health.FINISHED or filters.get("state") == TaskState.COMPLETED
    query = select(Task.id).where(Task.id.in_(ids), task_is_unchanged(as_of, was_completed=was_completed))
    with_incidents = select(Incident.task_id).where(Incident.closed_at.is_(None), incident_was_open(as_of))
    if filters.get("cause"):
        query = query.where(Task.id.in_(with_incidents.where(Incident.cause == filters["cause"])))
    if filters.get("health") in {Health.FAILING, Health.LATE}:
        is_failure = Incident.kind == IncidentKind.FAILED
        of_health = is_failure if filters["health"] == Health.FAILING else ~is_failure
        query = query.where(Task.id.in_(with_incidents.where(of_health)))
    with auth.transaction() as session:
        shown = set(session.scalars(query))
    return [task_id for task_id in ids if task_id in shown]
