"""An app sees the same with Punctual as with stock Celery. The tables of cases are in `tests/comparison`."""

import time

import pytest
import redis
from comparison import beat_entries, deferred_calls, pools, setups
from comparison.pairs import Pair
from support.stores import BROKER, SLOWDOWN, need, poll

TABLES = [deferred_calls, pools, beat_entries]


@pytest.fixture(scope="module")
def stack_on(make_stack):
    """Return a function that returns the running stack for a broker, and stops the other one."""
    running = {}

    def stop():
        while running:
            running.popitem()[1].stop_all()

    def get(broker):
        if broker not in running:
            stop()
            stack = running[broker] = make_stack(broker)
            stack.env["PUNCTUAL_EXTERNAL_TARGETS"] = "twin.*@twin-punctual"
            if broker == "redis":
                with redis.Redis.from_url(stack.env["BROKER_URL"]) as client:
                    client.flushdb()
                stack.env["PUNCTUAL_BROKER_KEY_PREFIX"] = setups.KEY_PREFIX
            stack.start_all(beats=1)
        return running[broker]

    yield get
    stop()


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    return tmp_path_factory.mktemp("packages")


@pytest.fixture(params=list(setups.parameters()))
def pair(request, stack_on, packages, tmp_path):
    setup = request.param
    need("RabbitMQ: set TEST_BROKERS to an amqp:// address", there=setup.broker in {"redis", BROKER})
    stack = stack_on(setup.broker)
    pair = Pair(stack, setup, tmp_path, setups.install(setup, packages))
    try:
        pair.start_workers()
        poll(lambda: "twin.echo" in stack.api.get("/targets").text, within=30, every=0.5)
        yield pair
    finally:
        pair.stop()
        for state in ("active", "paused", "completed"):
            stack.api.post("/tasks/bulk/delete", json={"state": state}).raise_for_status()


@pytest.mark.timeout(900)
def test_an_app_sees_the_same_as_with_stock_celery(pair):
    rows = {}
    for table in TABLES:
        rows |= pair.rows(table.ROWS)
        table.start(pair)
    end = time.monotonic() + 70 * SLOWDOWN
    while (differences := pair.differences(rows)) and time.monotonic() < end and not pair.has_crashed():
        time.sleep(0.5)
    assert not differences, "\n".join([*differences, pair.logs()])
    for table in TABLES:
        table.check(pair)
    assert not pair.differences(rows), "a case was repeated before all its runs had ended"
