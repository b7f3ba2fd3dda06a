"""How the fields that a client sends change the columns of a task."""

from datetime import UTC, datetime, timedelta

import pytest

from app import errors, settings
from app.models import Task
from app.tasks.fields.columns import merge

NOW = datetime(2026, 11, 21, 12, 0, tzinfo=UTC)
DAY = timedelta(days=1)
HOURLY = {"type": "interval", "every": 3600, "anchor": "2026-11-21T00:00:00Z"}
ONCE = {"type": "once", "at": "2026-11-22T00:00:00Z"}


@pytest.fixture(autouse=True)
def _external_app(monkeypatch):
    for name, url in {"DATABASE": "postgresql+psycopg://db", "REDIS": "redis://r", "BROKER": "amqp://b"}.items():
        monkeypatch.setenv(f"{name}_URL", url)
    monkeypatch.setenv("PUNCTUAL_EXTERNAL_TARGETS", "billing.*@billing")
    settings.load.cache_clear()
    yield
    settings.load.cache_clear()


def changed(fields, **task):
    """Return the columns of a task that a change modifies."""
    before = {"target": "debug.echo", "queue": "default", "schedule": HOURLY, "catchup_window": DAY} | task
    before |= {"timeout": DAY, "max_attempts": 1, "max_lost": None, "celery_retries": False}
    after = merge(Task(args=[], kwargs={}, **before), fields, NOW)
    return {name: value for name, value in after.items() if name not in before or value != before[name]}


def test_a_change_modifies_only_the_given_fields():
    assert changed({"name": "report", "retry": {"jitter": False}}) == {"name": "report", "backoff_jitter": False}


def test_a_changed_schedule_of_the_same_type_keeps_the_omitted_fields():
    assert changed({"schedule": {"type": "interval", "every": 60}})["schedule"] == HOURLY | {"every": 60}


def test_a_task_that_becomes_one_time_has_no_catch_up_window():
    assert changed({"schedule": ONCE}) == {"schedule": ONCE, "catchup_window": None}


def test_a_task_that_becomes_recurring_gets_a_catch_up_window_of_one_day():
    change = changed({"schedule": HOURLY}, schedule=ONCE, catchup_window=None)
    assert change == {"schedule": HOURLY, "catchup_window": DAY}


def test_a_given_catch_up_window_overrides_the_default():
    change = changed({"schedule": ONCE, "catchup": {"window": timedelta(hours=1)}})
    assert change["catchup_window"] == timedelta(hours=1)


def test_an_external_target_moves_the_task_to_its_queue():
    assert changed({"target": "billing.send"}) == {"target": "billing.send", "queue": "billing"}


def test_an_own_target_moves_the_task_back_to_the_default_queue():
    change = changed({"target": "debug.echo"}, target="billing.send", queue="billing")
    assert change == {"target": "debug.echo", "queue": "default"}


def test_an_unchanged_queue_does_not_prevent_a_change_of_the_target():
    change = changed({"target": "billing.send", "queue": "reports"}, queue="reports")
    assert change == {"target": "billing.send", "queue": "billing"}


def test_an_external_target_cannot_use_another_queue():
    with pytest.raises(errors.Invalid) as caught:
        changed({"target": "billing.send", "queue": "billing-slow"})
    assert "PUNCTUAL_EXTERNAL_TARGETS" in caught.value.errors["queue"][0]
    for queue in ("billing", "default"):
        assert changed({"target": "billing.send", "queue": queue})["queue"] == "billing"


def test_an_own_target_cannot_use_an_external_queue():
    with pytest.raises(errors.Invalid) as caught:
        changed({"queue": "billing"})
    assert "queue" in caught.value.errors
