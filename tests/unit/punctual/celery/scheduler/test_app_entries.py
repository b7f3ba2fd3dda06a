"""How `punctual.celery:Scheduler` converts the entries of an app, and which tasks a reading deletes."""

from datetime import UTC, datetime, timedelta

import pytest
from celery import Celery, beat, schedules

from punctual.celery.scheduler import own_calls, removals, service
from punctual.celery.scheduler.reading import choice, items, readers
from punctual.celery.scheduler.removals import Removals


def state(name, **flags):
    return {"name": name, "is_static": False, "is_missing": False, "is_deleted": False} | flags


EARLIER = {"1": state("a"), "2": state("b"), "code": state("code", is_static=True)}


@pytest.mark.parametrize(
    ("earlier", "present", "is_first", "expected"),
    [
        (EARLIER, {"1": "a", "code": "code"}, True, Removals(deleted=["2"])),
        (EARLIER, {"code": "code"}, False, Removals(deleted=["1", "2"])),
        (EARLIER, {"code": "code"}, True, Removals(kept=["1", "2"])),
        (EARLIER, {}, True, Removals(kept=["1", "2", "code"])),
        (EARLIER, {"9": "new"}, False, Removals(kept=["1", "2", "code"])),
        (EARLIER, {"1": "a", "2": "b"}, True, Removals(deleted=["code"])),
        ({"1": state("a")}, {}, False, Removals(paused=["1"])),
        ({"1": state("a", is_missing=True), "9": state("new")}, {"9": "new"}, False, Removals()),
        ({"1": state("a", is_missing=True, is_deleted=True)}, {}, False, Removals(deleted=["1"])),
    ],
)
def test_a_reading_deletes_tasks_only_if_an_earlier_entry_remains(earlier, present, is_first, expected):
    assert removals.decide(earlier, present.keys(), present.values(), is_first=is_first) == expected


@pytest.fixture
def convert():
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.task_routes = {"shop.mail": {"queue": "mail"}}

    def call(**entry):
        app.conf.beat_schedule = {"entry": {"task": "shop.mail", "schedule": 60} | entry}
        reader = choice.reader(beat.Scheduler(app), beat.Scheduler)
        [found] = reader.load(["entry"])
        return items.Converter(reader, "shop-beat").convert(found)

    return call


def test_a_task_gets_the_queue_of_its_route(convert):
    assert convert().fields["task"]["queue"] == "mail"


def test_the_digest_follows_the_definition_and_not_the_last_run(convert):
    earlier = datetime.now(UTC) - timedelta(hours=1)

    assert convert().fields["digest"] == convert(last_run_at=earlier).fields["digest"]
    assert convert().fields["digest"] != convert(args=[1]).fields["digest"]


def test_a_crontab_with_its_own_is_due_is_asked(convert):
    class LastDay(schedules.crontab):
        def is_due(self, _last_run_at):
            return False, 60

    assert convert(schedule=LastDay(0, 18)).is_asked
    assert not convert(schedule=schedules.crontab(0, 18)).is_asked


@pytest.mark.parametrize(
    ("settings", "owner"),
    [
        ({}, "tasks-beat"),
        ({"task_default_queue": "tasks"}, "tasks-beat"),
        ({"task_default_queue": "billing"}, "tasks-billing-beat"),
        ({"task_default_queue": "billing", "punctual_owner": "billing"}, "billing"),
    ],
)
def test_apps_with_the_same_name_get_different_owners_from_their_queues(settings, owner):
    app = Celery("tasks", set_as_current=False)
    app.conf.update(settings)

    assert choice.owner(app) == owner


def test_the_scheduler_sends_no_entry_for_a_run_of_another_target():
    """Anybody who may create a task can give it the key of an entry as a header."""
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.beat_schedule = {"refund": {"task": "shop.refund", "schedule": 60}}
    scheduler = beat.Scheduler(app)
    sent = []
    scheduler.apply_entry = sent.append
    caller = own_calls.OwnCaller(scheduler, choice.reader(scheduler, beat.Scheduler), "beat")

    error = caller._apply(app, {"target": "shop.mail", "options": {"headers": {"beat_entry": "refund"}}})

    assert (sent, str(error)) == ([], "The entry in the app now has another target.")


def test_the_problem_of_an_unreadable_entry_names_what_to_check_and_quotes_no_argument():
    reader = choice.reader(beat.Scheduler(Celery(broker="memory://", set_as_current=False)), beat.Scheduler)
    found = readers.Found(key="1", name="entry", target="", error=ValueError("hunter2-token"))
    item = items.Converter(reader, "shop-beat").convert(found)

    assert "kwargs is an object" in item.problem
    assert "hunter2" not in item.problem + item.trace


@pytest.mark.parametrize(("settings", "shown"), [({}, "off"), ({"punctual_fallback": "true"}, "on")])
def test_the_banner_of_the_beat_shows_whether_the_fallback_is_on(settings, shown):
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(settings)

    assert f". fallback -> {shown}" in service.Scheduler(app, lazy=True).info
