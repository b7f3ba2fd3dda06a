"""Calendar feeds with the next slots of tasks. Calendar programs cannot sign in, so the address itself is signed."""

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from uuid import UUID

import flask
from itsdangerous import BadData, URLSafeSerializer
from sqlalchemy.orm import Session

from app import clock, db, errors, queries, settings, shards
from app.access import api_keys
from app.access.actors import Actor
from app.enums import TaskState, Via
from app.models import Task
from app.tasks.actions import skips
from web.access import auth, identity, sessions
from web.oidc import config as oidc_config
from web.schemas.tasks.tasks import TaskFilterSchema
from web.ui import form_values
from web.ui.fields import wording
from web.ui.rendering import blp

MAX_TASKS = 100
MAX_SLOTS_PER_TASK = 50
MAX_EVENTS = 1_000

Event = tuple[datetime, Task]


@blp.app_template_global()
def calendar_url(task: Task) -> str:
    """Return the address of a task's feed. It ends with the client's key or role rule, and with the server's keys."""
    actor = auth.actor()
    selection = {"task": str(task.id), "name": task.name} | ({"by": actor.key} if actor and actor.key else {})
    if (person := sessions.person()) and person.grantee:
        selection["grantee"] = _digest(person.grantee)
    return flask.url_for("ui.calendar", token=next(_signers()).dumps(selection))


@blp.get("/calendar/<token>.ics")
def calendar(token: str) -> flask.Response:
    """Return the feed of one task, or of the tasks that match filters."""
    selection = _verify(token)
    if "grantee" in selection and selection["grantee"] not in map(_digest, oidc_config.roles()):
        raise errors.NotFound
    actor = _holder(selection["by"]) if "by" in selection else None
    with db.transaction(actor=actor) as session, shards.everywhere(session):
        now, tasks = db.now(session), _tasks(session, selection)
        of_followers = list(_events(session, [task for task in tasks if task.predecessor_id], now))
    # after the transaction, because computing the slots of a schedule may take long, and needs no query
    others = _events(session, [task for task in tasks if not task.predecessor_id], now)
    events = sorted([*of_followers, *others], key=lambda event: event[0])[:MAX_EVENTS]
    feed = _write(selection.get("name", "Punctual"), events, now)
    return flask.Response(feed, content_type="text/calendar; charset=utf-8")


def _signers() -> Iterator[URLSafeSerializer]:
    """Yield the signer for new addresses, then those of keys that are being replaced."""
    secrets = list(settings.load().secret_keys[::-1])  # the last one signs
    for fingerprint in sessions.administrator_fingerprints():
        yield URLSafeSerializer(secrets, salt=f"calendar {fingerprint}")


def _verify(token: str) -> dict[str, str]:
    for signer in _signers():
        with suppress(BadData):
            return dict(signer.loads(token))
    raise errors.NotFound


def _digest(grantee: str) -> str:
    return hashlib.sha256(grantee.encode()).hexdigest()[:20]


def _holder(key_id: str) -> Actor:
    key = identity.cache.get(key_id)
    if key is None or not api_keys.is_valid(key, clock.now()):
        raise errors.NotFound
    return identity.holder(key, Via.PAGE)


def _tasks(session: Session, selection: dict[str, str]) -> Sequence[Task]:
    if "task" in selection:
        return [queries.task(session, UUID(selection["task"]))]
    wanted, problems = form_values.filters(TaskFilterSchema(), selection)
    if problems:
        raise errors.NotFound
    return queries.tasks(session, **wanted, order="next", limit=MAX_TASKS, after=None).items


def _events(session: Session, tasks: Sequence[Task], now: datetime) -> Iterator[Event]:
    for task in tasks:
        if task.state == TaskState.ACTIVE or (task.resumes_at and not task.disabled_reason):
            with suppress(errors.Invalid):  # a schedule that is too slow must not hide the others
                yield from ((slot, task) for slot in skips.running_slots(session, task, now, MAX_SLOTS_PER_TASK))


def _write(name: str, events: Sequence[Event], now: datetime) -> bytes:
    import icalendar  # noqa: PLC0415 - few processes ever need it

    def text(value: str) -> icalendar.vText:
        return icalendar.vText(value.replace("\\N", "\\\N{WORD JOINER}N"))  # the library would write a line break

    feed = icalendar.Calendar({"version": "2.0", "prodid": "-//Punctual//EN", "x-wr-calname": text(name)})
    descriptions = {task: f"{task.target}: {wording.schedule_text(task)}" for task in {task for _, task in events}}
    for slot, task in events:
        event = icalendar.Event({"summary": text(task.name), "description": text(descriptions[task])})
        event.add("uid", f"{task.id}-{slot:%Y%m%dT%H%M%SZ}@punctual")
        event.add("dtstamp", now)
        event.add("dtstart", slot)
        event.add("transp", "TRANSPARENT")
        feed.add_component(event)
    return bytes(feed.to_ical())
