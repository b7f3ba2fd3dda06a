"""The fixture `system`: a beat, a broker and a worker in the test's process. See `support.system`."""

import logging
import signal
from contextlib import ExitStack
from functools import partial

import pytest
from support.stores import GIVEN
from support.system import clock, connected_app, fresh

from workers import cancellation


@pytest.fixture
def shard_count():
    """Parametrize a test with this name to run it on several shards."""
    return 1


@pytest.fixture
def system_settings():
    """Override this fixture to start the system with other settings."""
    return {}


@pytest.fixture
def signal_handlers():
    """Restore the handlers that the execution of a run replaces."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGALRM, cancellation.SIGNAL)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.fixture
def make_system(app, database, installations, redis_client, configure, shard_count, system_settings, signal_handlers):
    """Return a function whose `with` block has a new, empty system. Only one may be open at a time."""
    # The broker in memory has no confirms, so Punctual must treat it as Redis.
    configure(BROKER_URL=GIVEN["REDIS_URL"], **connected_app.SETTINGS | system_settings)
    with ExitStack() as stack:
        if shard_count > 1:
            stack.enter_context(installations.open(shard_count))
        clock.install()
        yield partial(fresh.start_system, app, redis_client)


@pytest.fixture
def system(make_system, caplog):
    caplog.set_level(logging.INFO)
    with make_system() as system:
        yield system
