"""The fixture `system`: a beat, a broker and a worker in the test's process. See `support.system`."""

import logging
import re
import signal
from contextlib import closing

import pytest
from support.callers import signed_in
from support.stores import GIVEN
from support.system import System, connected_app
from support.system.broker import Broker
from support.system.clock import Clock

from workers import cancellation

SWALLOWED_ERROR = re.compile(r"failed with \w+; retrying")
"""The log line of a tick or chore that has raised an exception."""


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
def system(app, set_clock, redis_client, configure, monkeypatch, caplog, system_settings, signal_handlers):
    caplog.set_level(logging.INFO)
    # The broker in memory has no confirms, so Punctual must treat it as Redis.
    configure(BROKER_URL=GIVEN["REDIS_URL"], **connected_app.SETTINGS | system_settings)
    clock = Clock(set_clock, monkeypatch)
    with closing(Broker(monkeypatch)) as broker, closing(System(signed_in(app), clock, broker)) as system:
        yield system
    for record in (*caplog.get_records("setup"), *caplog.get_records("call")):
        assert not SWALLOWED_ERROR.search(record.getMessage()), record.exc_text
