"""The list of tasks."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any
from uuid import UUID

import flask
from sqlalchemy.orm import Session

from app import clock, db, errors, queries
from app.enums import Health
from app.models import Task
from app.obstacles import rules
from app.problems import diagnosis
from app.queries import Page, obstacles
from app.schemas.fields import Choice, Text
from app.tasks.actions.skips import running_slots
from web.access import auth
from web.incoming import lists
from web.schemas import ids as id_schemas
from web.schemas.tasks import tasks as task_schemas
from web.ui import form_values, rendering, target_choices
from web.ui.fields import wording
from web.ui.rendering import blp, page
from web.ui.tasks import queue_choices, skips

LIMIT = 50

MAX_PROBLEMS = 40
"""Maximum number of tasks with problems at the top of the list. The rest of LIMIT remains for other tasks."""

MAX_FOUND = 1_000
"""If a search finds more tasks, the list and the counts search again, which is quicker than to pass all ids."""

MAX_BLOCKED = 200
"""The tab of the tasks that cannot run counts up to this number, unless it is chosen."""

PAST_OUTCOMES = 12
"""Number of past outcomes that the list shows for each task."""

LAST_FINISHED = 3
"""Number of finished tasks that the first tab names above its list."""

PROBLEMS_FIRST = "problems"
"""The order if no other is chosen: tasks with problems, then all others by name."""

TASK_FILTERS = ("q", "search", "due_with", "cause", "target", "queue", "label", "note")
"""The filters that also apply to the counts."""


class FilterSchema(task_schemas.TasksQuerySchema):
    """The filters and the order of the list."""

    health = Choice([*Health, wording.CANNOT_RUN])
    order = Choice(queries.ORDERS)
    due_with = Text(0, 200)
    cause = Text(0, 2000)

    def __init__(self) -> None:
        super().__init__(exclude=["cannot_run"])  # here it is a value of `health`, because it has a tab


@blp.get("/tasks")
def all_tasks() -> flask.Response:
    """List tasks with the outcomes of their last runs."""
    query = rendering.query_parameters()
    search = query.get("search") or query.get("q", "")
    if address := _address_of_id(search):
        return flask.make_response(flask.redirect(address))
    chosen, filters_, problems = read_filters(query)
    task_page, filters_ = lists.read(find, {"chosen": chosen, "filters_": filters_}, lists.TASKS)
    if not task_page.items and (address := _address_of_short_id(search.strip())):
        return flask.make_response(flask.redirect(address))
    ids = [task.id for task in task_page.items]
    with auth.reading() as session:
        outcomes = queries.outcomes(session, ids, PAST_OUTCOMES)
        health = queries.health(session, ids)
        counts = queries.bounded_health_counts(session, **filters_)
        blocked = _count_blocked(session, filters_, MAX_FOUND if chosen.get("cannot_run") else MAX_BLOCKED)
        targets = target_choices.for_filters(session)
        is_new = not task_page.items and not queries.has_tasks(session)
        next_runs = _runs_after_skips(session, task_page.items)
        last_finished = []
        if chosen["hide_finished"] and counts[Health.FINISHED] and not chosen["after"]:
            last_finished = queries.last_finished(session, LAST_FINISHED, **filters_)
    with auth.transaction() as session:  # on a replica that lags, all processes would seem silent
        outages = diagnosis.find_outages(session, db.now(session))
        queues = queue_choices.for_list(session, [query.get("queue", ""), *(task.queue for task in task_page.items)])
    unfinished = sum(number for each, number in counts.items() if each != Health.FINISHED)
    total = counts.get(chosen.get("health", ""), unfinished if chosen["hide_finished"] else sum(counts.values()))
    if chosen.get("cannot_run"):
        total = blocked
    statuses = {task.id: wording.status(task, health[task.id], outcomes[task.id], outages) for task in task_page.items}
    labels = [set(task.labels.items()) for task in task_page.items]
    return page(
        "tasks",
        unfit_prefix=rules.UNFIT_PREFIX,
        tasks=task_page,
        statuses=statuses,
        outages=outages,
        next_runs=next_runs,
        shared_labels=set.intersection(*labels) if len(labels) > 1 else (),
        # the counts know neither of these filters
        total=None if "state" in chosen or chosen["order"] == "next" else total,
        unfinished=unfinished,
        all_finished=chosen["hide_finished"] and not unfinished and counts[Health.FINISHED] > 0,
        last_finished=last_finished,
        is_filtered=bool(filters_) or not chosen["hide_finished"],
        first=flask.request.args.get("first", 1, int) if chosen["after"] else 1,
        max_selected=0 if isinstance(total, queries.AtLeast) else MAX_FOUND,
        outcomes=outcomes,
        health=health,
        counts=counts,
        blocked=blocked,
        query=query,
        problems=problems,
        targets=targets,
        queues=queues,
        orders=queries.ORDERS,
        is_new=is_new,
    )


def _count_blocked(session: Session, filters_: Mapping[str, Any], maximum: int) -> int:
    number = len(obstacles.first_blocked(session, queries.task_filter(**filters_), maximum + 1))
    return queries.AtLeast(maximum) if number > maximum else number


def _runs_after_skips(session: Session, tasks: Sequence[Task]) -> dict[UUID, datetime | None]:
    """Return the next run of each task whose next slot is skipped."""
    skipping = [task for task in tasks if skips.skips_next(task)]
    return {task.id: next(iter(running_slots(session, task, clock.now(), 1)), None) for task in skipping}


def _address_of_id(text: str) -> str | None:
    """Return the page of the task or run with this id, if there is one."""
    with suppress(ValueError, errors.NotFound):
        wanted = UUID(text.strip())
        with auth.transaction() as session:
            with suppress(errors.NotFound):
                return flask.url_for("ui.show_task", task_id=queries.find_task(session, wanted).id)
            return flask.url_for("ui.show_run", run_id=queries.run(session, wanted).run.id)
    return None


def _address_of_short_id(text: str) -> str | None:
    """Return the page of the only task or run whose id starts so, as the command line shows ids."""
    if not re.match(id_schemas.PREFIX, text):
        return None
    with auth.transaction() as session:
        matches = queries.matching_ids(session, text)
    if len(matches) != 1:
        return None
    if matches[0].kind == "task":
        return flask.url_for("ui.show_task", task_id=matches[0].id)
    return flask.url_for("ui.show_run", run_id=matches[0].id)


def read_filters(query: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any], list[str]]:
    """Return the options of the list, the filters that also apply to the counts, and the errors of invalid ones."""
    # the task form shows a label as `team: billing`
    labels = [":".join(map(str.strip, label.split(":", 1))) for label in query.get("label", ())]
    chosen, problems = form_values.filters(FilterSchema(), {**query, "label": labels} if labels else query)
    chosen.pop("with_last_runs", None)  # the page always shows them
    filters_ = {name: chosen.pop(name) for name in TASK_FILTERS if name in chosen}
    chosen.setdefault("order", "name" if chosen.keys() & {"health", "state"} else PROBLEMS_FIRST)
    if chosen.get("health") == wording.CANNOT_RUN:
        del chosen["health"]
        chosen["cannot_run"] = True
    hide_finished = not query.keys() & {"health", "state", "search", "q"}
    return chosen | {"limit": LIMIT, "hide_finished": hide_finished}, filters_, problems


def find(session: Session, chosen: dict[str, Any], filters_: dict[str, Any]) -> tuple[Page[Task], dict[str, Any]]:
    """Return a page of the list, and quicker filters that select the same tasks."""
    if filters_:
        ids = queries.search(session, MAX_FOUND, **filters_)
        filters_ = filters_ if ids is None else {"ids": ids, "target": filters_.get("target")}
    if chosen["order"] != PROBLEMS_FIRST:
        return queries.tasks(session, **chosen, **filters_), filters_
    blocked = obstacles.first_blocked(session, queries.task_filter(**filters_), MAX_PROBLEMS)
    problems = queries.tasks_with_problems(session, MAX_PROBLEMS, blocked, **filters_)
    first = [] if chosen["after"] else problems
    options = {"order": "name", "limit": chosen["limit"] - len(first), "hidden": [task.id for task in problems]}
    others = queries.tasks(session, **chosen | options, **filters_)
    return Page(items=[*first, *others.items], next=others.next), filters_
