"""Running stacks. Test modules share one per broker, unless its web or its beats need other settings."""

import os
from urllib.parse import urlsplit

import httpx
import pytest
import redis
from levels import broker_of
from support import engines, stack_runs
from support import stack as stacks
from support.stores import BROKERS, GIVEN, need, new_database


def broker_on_redis():
    """Return the URL of the queues without RabbitMQ: the embedded broker, or another database of the given Redis."""
    broker_url = GIVEN["BROKER_URL"]
    if not broker_url.startswith("amqp"):
        return broker_url
    parts = urlsplit(GIVEN["REDIS_URL"])
    return parts._replace(path=f"/{int(parts.path.strip('/') or 0) + 1}").geturl()


def empty(broker):
    """Delete the content of the tests' Redis and queues, which nothing else uses."""
    with redis.Redis.from_url(GIVEN["REDIS_URL"]) as client:
        client.flushall()
    if broker.startswith("amqp"):
        from kombu import Connection  # noqa: PLC0415

        with Connection(broker) as connection:
            for name in ("default", "punctual", "punctual.dead", "punctual.claims"):
                connection.default_channel.queue_delete(name)


@pytest.fixture(scope="session")
def engine(tmp_path_factory):
    """The engine that runs the nodes."""
    engine = engines.find(tmp_path_factory.mktemp("nodes"))
    yield engine
    engine.close()


class Stacks:
    """Creates stacks, each with its own database. One runs at a time, because they share Redis and the broker."""

    def __init__(self, template, engine):
        self.template, self.engine = template, engine
        self.made = []
        self.shared = {}

    def make(self, kind, broker=None):
        """Create a stack without processes."""
        self.stop_shared()
        broker = broker or (GIVEN["BROKER_URL"] if kind == "rabbitmq" else broker_on_redis())
        empty(broker)
        database = new_database(f"punctual_test_{kind}_{os.getpid()}_{len(self.made)}", self.template)
        stores = {"DATABASE_URL": database.__enter__(), "BROKER_URL": broker}
        stack = stacks.Stack(os.environ | stores, self.engine)
        self.made.append((stack, database))
        return stack

    def share(self, kind):
        """Return the running stack for this broker, with its usual processes."""
        if kind not in self.shared:
            stack = self.make(kind)
            stack.start_all()
            self.shared[kind] = stack
        self.shared[kind].restore()
        return self.shared[kind]

    def stop_shared(self):
        for stack in self.shared.values():
            stack.stop_all()
        self.shared.clear()

    def close(self):
        self.stop_shared()
        for stack, database in self.made:
            stack.close()
            database.__exit__(None, None, None)


@pytest.fixture(scope="session")
def all_stacks(template, engine):
    all_stacks_ = Stacks(template, engine)
    yield all_stacks_
    all_stacks_.close()


@pytest.fixture(scope="session")
def make_stack(all_stacks):
    """Return a function that creates a stack. The test module starts and stops its processes.

    Use it only if the web processes or the beats must differ. For a worker with other settings, call `start_worker` of
    the shared `stack`: the next module gets the usual processes back.
    """
    return all_stacks.make


@pytest.fixture(params=BROKERS, scope="module")
def stack(request, all_stacks):
    """The stack that test modules share, with Redis or RabbitMQ as its broker."""
    if request.param == "rabbitmq":
        need("RabbitMQ in TEST_BROKERS", there=GIVEN["BROKER_URL"].startswith("amqp"))
    return all_stacks.share(request.param)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    """Stop the shared stack after its last test, because its workers would take the messages of other tests."""
    stacks_ = (item.funcargs or {}).get("all_stacks")
    try:
        return (yield)
    finally:
        if stacks_ and nextitem and not broker_of(nextitem):
            stacks_.stop_shared()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Run the tests of each shared stack one after the other, so that it starts only once.

    The files with their own stacks come first, because they take longest, and one process would finish them alone.
    """
    items.sort(key=broker_of)


@pytest.fixture
def task_of(stack):
    """Return a function that creates tasks. They are deleted after the test, so that the next one is not affected."""
    created = []

    def create(**fields):
        created.append(stack.create(**fields))
        return created[-1]

    yield create
    for task in created:
        assert stack.api.delete(f"/tasks/{task['id']}").status_code in {httpx.codes.NO_CONTENT, httpx.codes.NOT_FOUND}


@pytest.fixture
def gate(stack, tmp_path):
    gate = stack_runs.Gate(stack, tmp_path / "gate")
    yield gate
    gate.open()
