"""The pauses and log lines of routines."""

import logging
from datetime import UTC, datetime

import pytest

from app import clock, errors
from app.process.routine import Routine
from beat.routines.forecaster import Forecaster
from beat.routines.notifier import Notifier
from beat.routines.pinger import Pinger
from beat.routines.retention import RetentionJob, Stopped

log = logging.getLogger(__name__)


def work_with(*outcomes):
    """Return a function that raises or returns these outcomes, one for each call."""
    remaining = list(outcomes)

    def work():
        outcome = remaining.pop(0)
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    return work


def pauses_of(routine, turns):
    """Run some turns without waiting. Return the pause before each, and the one after the last."""
    pauses = []

    def wait(seconds):
        pauses.append(seconds)
        return len(pauses) > turns

    routine.stopping.wait = wait
    routine.run()
    return pauses


def test_a_routine_retries_sooner_and_logs_an_outage_once(caplog):
    caplog.set_level(logging.INFO)
    work = work_with(errors.Unavailable(), errors.Unavailable(), None)
    routine = Routine("contact", 15, work, log, retry_interval=0.5, title="the check")
    assert pauses_of(routine, 3) == [0, 0.5, 0.5, 15]
    assert caplog.messages == ["the check waits: PostgreSQL unavailable", "the check works again"]


@pytest.mark.parametrize(("seconds", "rest"), [(1, 20), (60, 240), (300, 600)])
def test_the_forecaster_rests_after_its_work_but_not_until_a_large_forecast_is_outdated(monkeypatch, seconds, rest):
    times = [0.0]
    monkeypatch.setattr(clock, "monotonic", lambda: times[-1])
    routine = Forecaster(lambda: {0})
    routine.work = lambda: times.append(seconds)
    routine.turn()
    assert routine.rest == rest


def test_a_stopped_routine_ends_during_its_pause():
    routine = Routine("slow", 3600, work_with(), log, pauses_first=True)
    routine.start()
    routine.stop()
    routine.join(timeout=30)
    assert not routine.is_alive()


def test_the_pinger_pauses_for_a_minute_only_after_an_accepted_ping():
    pinger = Pinger("unused")
    pinger.step = work_with(False, True, errors.Unavailable(), True)
    assert pauses_of(pinger, 4) == [0, 15, 60, 15, 60]


def test_the_notifier_polls_sooner_while_it_sends():
    notifier = Notifier()
    notifier.work = lambda: notifier.senders.update(receiver=None)
    assert pauses_of(notifier, 1) == [5, 1]


def test_the_retention_job_survives_a_full_disk_and_stops_silently(caplog):
    job = RetentionJob()
    job.work = work_with(OSError("full"), Stopped())
    assert pauses_of(job, 2) == [60, 60, 60]
    assert caplog.messages == ["retention job waits: cannot write the archive: full"]


@pytest.mark.parametrize(("buckets", "pause"), [({0}, 140), ({1}, 20)])
def test_the_forecaster_rests_after_its_work_and_starts_at_second_30(monkeypatch, buckets, pause):
    seconds = [0.0]
    monkeypatch.setattr(clock, "now", lambda: datetime(2030, 1, 1, 0, 0, 10, tzinfo=UTC))
    monkeypatch.setattr(clock, "monotonic", lambda: seconds[-1])
    forecaster = Forecaster(lambda: buckets)
    forecaster.work = lambda: seconds.append(5.0)
    assert pauses_of(forecaster, 1) == [20, pause]
