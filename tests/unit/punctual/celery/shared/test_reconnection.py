"""The pauses of a connected worker between two attempts to reach its broker. Only kombu's `sleep` is replaced."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.worker.consumer import Consumer
from kombu import Connection
from kombu.exceptions import OperationalError
from kombu.transport import memory

from punctual.celery.shared import reconnection


class OwnConsumer(Consumer):
    def ensure_connected(self, conn):
        return super().ensure_connected(conn)


@pytest.fixture
def reconnect(monkeypatch, caplog):
    """Return a function that lets a consumer connect to a broker which returns after `outage` seconds."""

    def run(outage, *, is_connected=True, consumer_class=Consumer, addresses=1, **settings):
        seen = SimpleNamespace(now=0, attempts=[], has_given_up=False)

        class Transport(memory.Transport):
            connection_errors = (ConnectionRefusedError,)

            def establish_connection(self):
                seen.attempts.append(seen.now)
                if seen.now < outage:
                    raise ConnectionRefusedError
                return super().establish_connection()

        monkeypatch.setattr("kombu.utils.functional.sleep", lambda seconds: setattr(seen, "now", seen.now + seconds))
        caplog.clear()
        with Celery(broker="memory://", set_as_current=False) as app:
            app.conf.update(settings)
            if is_connected:
                app.steps["consumer"].add(reconnection.Step)
            pool = SimpleNamespace(num_processes=1, is_green=False)
            controller = SimpleNamespace(use_eventloop=False)
            consumer = consumer_class(print, app=app, pool=pool, controller=controller, timer=object())
            connection = Connection(transport=Transport)
            if addresses > 1:
                connection.alt = ["memory://"] * addresses
            try:
                consumer.ensure_connected(connection)
            except OperationalError:
                seen.has_given_up = True
        seen.errors = caplog.text.count("Cannot connect")
        seen.longest_pause = max((later - earlier for earlier, later in pairwise(seen.attempts)), default=0)
        return seen

    return run


@pytest.mark.parametrize(
    "settings",
    [{}, {"broker_connection_max_retries": None}, {"broker_transport_options": {"interval_max": 3}}],
    ids=["default", "forever", "option of producers"],
)
def test_a_worker_reconnects_within_two_seconds_after_a_long_outage(reconnect, settings):
    seen = reconnect(601, **settings)
    assert (seen.now, seen.longest_pause, seen.has_given_up) == (602, 2, False)


@pytest.mark.parametrize("addresses", [1, 3])
@pytest.mark.parametrize("retries", [0, 1, 5, 100])
def test_a_worker_logs_as_often_and_gives_up_as_late_as_with_celery(reconnect, retries, addresses):
    case = {"outage": 10_000, "addresses": addresses, "broker_connection_max_retries": retries}
    ours, celerys = reconnect(**case), reconnect(**case, is_connected=False)
    assert (ours.now, ours.errors, ours.has_given_up) == (celerys.now, retries, True)


def test_an_app_keeps_its_own_pauses(reconnect):
    assert reconnect(601, consumer_class=OwnConsumer).longest_pause == 30
