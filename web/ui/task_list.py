"""The list of tasks, and actions on many tasks."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from uuid import UUID

import flask
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from app import db, errors, queries, schemas, settings
from app.enums import Health, Role, TaskState
from app.models import Task
from app.monitoring import nodes
from app.queries import Page
from app.schemas.fields import Choice, Text
from app.tasks import bulk, lifecycle
from web import auth, lists
from web.schemas import tasks as task_schemas
from web.ui import filters, form_values, once, rendering, wording
from web.ui.rendering import blp, page, redirect_back

LIMIT = 50

MAX_PROBLEMS = 40
"""Maximum number of tasks with problems at the top of the list. The rest of LIMIT remains for other tasks."""

MAX_FOUND = 1_000
"""If a search finds more tasks, the list and the counts search again, which is quicker than to pass all ids."""

ALL_SECONDS = 20.0
"""Time limit of a request that pauses or resumes all tasks."""

PAST_OUTCOMES = 12
"""Number of past outcomes that the list shows for each task."""

PROBLEMS_FIRST = "problems"
"""The order if no other is chosen: tasks with problems, then all others by name."""

TASK_FILTERS = ("q", "search", "due_with", "cause", "target", "label", "note")
"""The filters that also apply to the counts."""


class FilterSchema(task_schemas.TasksQuerySchema):
    """The filters and the order of the list."""

    order = Choice(queries.ORDERS)
    due_with = Text(0, 200)
    cause = Text(0, 2000)


@blp.get("/tasks")
def all_tasks() -> flask.Response:
    """List tasks with the outcomes of their last runs."""
    query = rendering.query_parameters()
    if address := _address_of_id(query.get("search") or query.get("q", "")):
        return flask.make_response(flask.redirect(address))
    chosen, filters_, problems = _read_filters(query)
    task_page, filters_ = lists.read(_find, {"chosen": chosen, "filters_": filters_}, lists.TASKS)
    ids = [task.id for task in task_page.items]
    with auth.reading() as session:
        outcomes = queries.outcomes(session, ids, PAST_OUTCOMES)
        health = queries.health(session, ids)
        counts = queries.bounded_health_counts(session, **filters_)
        targets = [each.target.name for each in queries.targets(session)]
        is_new = not task_page.items and not queries.has_tasks(session)
        served = served_queues(session)
    unfinished = sum(number for each, number in counts.items() if each != Health.FINISHED)
    total = counts.get(chosen.get("health", ""), unfinished if chosen["hide_finished"] else sum(counts.values()))
    statuses = {
        task.id: wording.status(task, health[task.id].status, outcomes[task.id].states, served)
        for task in task_page.items
    }
    labels = [set(task.labels.items()) for task in task_page.items]
    return page(
        "tasks",
        tasks=task_page,
        statuses=statuses,
        shared_labels=set.intersection(*labels) if len(labels) > 1 else (),
        # the counts know neither of these filters
        total=None if "state" in chosen or chosen["order"] == "next" else total,
        unfinished=unfinished,
        all_finished=chosen["hide_finished"] and not unfinished and counts[Health.FINISHED] > 0,
        is_filtered=bool(filters_) or not chosen["hide_finished"],
        first=flask.request.args.get("first", 1, int) if chosen["after"] else 1,
        max_selected=0 if isinstance(total, queries.AtLeast) else MAX_FOUND,
        outcomes=outcomes,
        health=health,
        counts=counts,
        query=query,
        problems=problems,
        targets=targets,
        orders=queries.ORDERS,
        is_new=is_new,
    )


def served_queues(session: Session) -> set[str]:
    """Return the queues with a worker. Apps that are not connected are assumed to have one."""
    apps = nodes.connected_apps(session)
    return {*nodes.processes(session), *(queue for queue in settings.load().external_queues if apps.get(queue, True))}


def _address_of_id(text: str) -> str | None:
    """Return the page of the task or run with this id, if there is one."""
    with suppress(ValueError, errors.NotFound):
        wanted = UUID(text.strip())
        with auth.transaction() as session:
            with suppress(errors.NotFound):
                return flask.url_for("ui.show_task", task_id=queries.find_task(session, wanted).id)
            return flask.url_for("ui.show_run", run_id=queries.run(session, wanted).run.id)
    return None


def _read_filters(query: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any], list[str]]:
    """Return the options of the list, the filters that also apply to the counts, and the errors of invalid ones."""
    chosen, problems = form_values.filters(FilterSchema(), query)
    filters_ = {name: chosen.pop(name) for name in TASK_FILTERS if name in chosen}
    chosen.setdefault("order", "name" if chosen.keys() & {"health", "state"} else PROBLEMS_FIRST)
    hide_finished = not query.keys() & {"health", "state", "search", "q"}
    return chosen | {"limit": LIMIT, "hide_finished": hide_finished}, filters_, problems


def _find(session: Session, chosen: dict[str, Any], filters_: dict[str, Any]) -> tuple[Page[Task], dict[str, Any]]:
    """Return a page of the list, and quicker filters that select the same tasks."""
    if filters_:
        ids = queries.search(session, MAX_FOUND, **filters_)
        filters_ = filters_ if ids is None else {"ids": ids, "target": filters_.get("target")}
    if chosen["order"] != PROBLEMS_FIRST:
        return queries.tasks(session, **chosen, **filters_), filters_
    problems = queries.tasks_with_problems(session, MAX_PROBLEMS, **filters_)
    first = [] if chosen["after"] else problems
    options = {"order": "name", "limit": chosen["limit"] - len(first), "hidden": [task.id for task in problems]}
    others = queries.tasks(session, **chosen | options, **filters_)
    return Page(items=[*first, *others.items], next=others.next), filters_


def _selected() -> list[UUID]:
    """Return the ticked tasks, those of a cause, or all that match the filters of the list."""
    form = flask.request.form
    args = MultiDict(parse_qsl(urlsplit(form["matching"]).query)) if "matching" in form else flask.request.args
    form_values.reject_repeated(args)
    if "matching" not in form and not args.get("cause"):
        return form_values.selected_ids(form.getlist("task"))
    chosen, filters_, problems = _read_filters(rendering.query_parameters(args))
    options = {"chosen": chosen | {"limit": MAX_FOUND, "after": None}, "filters_": filters_}
    found, _ = lists.read(_find, options, lists.TASKS, fresh=True)
    if problems or found.next:  # an ignored filter would select other tasks
        raise errors.Malformed(" ".join(problems) or f"Select at most {MAX_FOUND:,} tasks. {lists.TASKS}")
    return [task.id for task in found.items]


def _run(session: Session, now: datetime, task_id: UUID) -> None:
    once.act(lambda: str(lifecycle.run(session, now, task_id, None, None).id), str(task_id))


def pause(session: Session, now: datetime, task_id: UUID) -> Task:
    """Pause a task with the note of the form."""
    fields = schemas.load(schemas.PauseSchema(), {"note": flask.request.form.get("note", "").strip() or None})
    return lifecycle.pause(session, now, task_id, fields["note"])


Act = Callable[[Session, datetime, UUID], Any]

ACTIONS: dict[str, tuple[Role, str, Act]] = {
    "run": (Role.OPERATOR, "started", _run),
    "pause": (Role.OPERATOR, "paused", pause),
    "resume": (Role.OPERATOR, "resumed", lambda session, now, task_id: lifecycle.resume(session, now, task_id, "now")),
    "delete": (Role.EDITOR, "deleted", lifecycle.delete),
}
"""Actions on selected tasks: the required role, the verb in the message, and the function."""


@blp.post("/tasks/selection")
def change_selected_tasks() -> flask.Response:
    """Apply an action to each selected task. A task that rejects it is reported and does not stop the others."""
    role, verb, action = ACTIONS.get(flask.request.values.get("action", ""), (None, "", None))
    if role is None or action is None:
        raise errors.Malformed("Choose an action for the selected tasks.")
    auth.require_role(role)
    task_ids = _selected()
    failures: list[str] = []
    for task_id in task_ids:
        try:
            with auth.transaction() as session:
                action(session, db.now(session), task_id)
        except (errors.Conflict, errors.NotFound, errors.Unavailable) as exc:
            failures.append(exc.message)
    if failures:
        flask.flash(f"{filters.count(len(failures), 'task')} not changed: {failures[0]}", "lasting")
    return redirect_back(
        f"{filters.count(len(task_ids) - len(failures), 'task')} {verb}.", flask.url_for("ui.all_tasks")
    )


@blp.post("/tasks/pause-all")
def pause_all() -> flask.Response:
    """Pause all active tasks with a note, so that `resume_all` finds exactly these."""
    texts = {"state": str(TaskState.ACTIVE), "note": flask.request.form.get("note", "").strip() or None}
    fields = schemas.load(task_schemas.PauseManySchema(), texts)
    note = fields.pop("note")
    return _change_all("paused", lambda session, now: bulk.pause(session, now, fields, note))


@blp.post("/tasks/resume-all")
def resume_all() -> flask.Response:
    """Resume all tasks that were paused with a note."""
    form_values.reject_repeated(flask.request.args)
    fields = schemas.load(task_schemas.ResumeManySchema(), {"note": flask.request.args.get("note", "")})
    since = fields.pop("since")
    return _change_all("resumed", lambda session, now: bulk.resume(session, now, fields, since))


def _change_all(verb: str, step: Callable[[Session, datetime], bulk.BulkResult]) -> flask.Response:
    """Repeat a step, each in its own transaction, until all tasks are done or the time is up."""
    total, end = 0, time.monotonic() + ALL_SECONDS
    while True:
        try:
            with auth.transaction() as session:
                done_now = step(session, db.now(session))
        except errors.Unavailable:
            if not total:
                raise
            break  # the earlier batches are committed, and the last of them reported that there are more
        total += done_now.tasks
        if not done_now.more or time.monotonic() > end:
            break
    rest = " There are more. Repeat this for the rest." if done_now.more else ""
    return redirect_back(f"{filters.count(total, 'task')} {verb}.{rest}", flask.url_for("ui.all_tasks"))
