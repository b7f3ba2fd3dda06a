"""A process that ends without a notice stays on the System page, and counts nowhere else."""

import pytest
from support.system.worker import Worker
from support.system_problems import pass_time


def start(system, name, **options):
    worker = Worker(system.broker, name, **options)
    system.workers.append(worker)
    pass_time(system, 6)
    return worker


def vanish(system, *workers):
    for worker in workers:
        worker.kill()
    for _ in range(2):
        pass_time(system, 35)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_vanished_worker_is_shown_for_a_day_and_alerts_nobody(system, browser, shard_count):
    vanish(system, start(system, "worker@dead", shard=shard_count - 1))
    assert "worker@dead" in browser.get("/cluster").text
    assert "worker@dead" not in str(system.get("/cluster"))
    assert system.get("/incidents")["items"] == []
    pass_time(system, 86_400)
    assert "worker@dead" not in browser.get("/cluster").text


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "queue", "is_replaced"),
    [
        ("new@dead", "default", True),
        ("new@new", "default", True),
        ("new@test", "default", False),
        ("new@new", "mail", False),
    ],
)
def test_a_restart_on_a_surviving_machine_is_no_replacement(system, browser, name, queue, is_replaced):
    vanish(system, start(system, "worker@dead"))
    start(system, name, queues=(queue, "punctual"))
    assert ("worker@dead" not in browser.get("/cluster").text) == is_replaced


@pytest.mark.thorough
def test_one_new_machine_replaces_only_one_machine(system, browser):
    vanish(system, start(system, "worker@dead1"), start(system, "worker@dead2"))
    start(system, "worker@new")
    pass_time(system, 6)
    assert browser.get("/cluster").text.count("worker@dead") == 1


@pytest.mark.thorough
def test_a_worker_that_stops_or_returns_has_not_vanished(system, browser):
    start(system, "worker@stopped").stop()
    frozen = start(system, "worker@frozen")
    vanish(system, frozen)
    frozen.is_silent = False
    pass_time(system, 6)
    assert "Vanished" not in browser.get("/cluster").text
