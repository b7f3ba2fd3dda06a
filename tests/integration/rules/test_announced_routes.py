"""With `shop.*@*`, tasks have the queue `celery` until the route that the app announces has settled."""

from datetime import timedelta

import pytest

from app.broker.apps import app_queues

pytestmark = pytest.mark.slow


@pytest.fixture
def system_settings(monkeypatch):
    monkeypatch.setattr(app_queues, "CACHE_TIME", 0)
    return {"PUNCTUAL_EXTERNAL_TARGETS": "shop.*@*"}


@pytest.mark.parametrize(("shard_count", "fields"), [(1, {}), (2, {"retry": {"max_lost": 0}})])
def test_a_task_that_is_created_right_after_its_target_appeared_runs_once(system, fields):
    app = system.add_app()
    task = system.create(shard=1, target="shop.note", args=["early"], **fields)

    [run] = system.ended(task, within=30, step=2)

    assert (run["state"], run["queue"], app.notes) == ("succeeded", "shop", ["early"])


def test_a_run_from_before_the_app_was_connected_is_not_sent_again(system):
    """A worker without `connect` may be executing it."""
    system.create(target="shop.note", args=["earlier"])
    system.run_for(2)
    assert system.broker.lose("celery") == 1

    app = system.add_app()
    system.run_for(20, step=2)

    assert app.notes == []


def test_a_process_whose_list_of_queues_is_a_second_old_uses_the_stored_route(system, monkeypatch):
    system.add_app()
    system.run_for(18, step=3)
    monkeypatch.setattr(app_queues, "SETTLING_TIME", timedelta(hours=1))

    assert system.create(target="shop.note", args=["later"])["queue"] == "shop"
