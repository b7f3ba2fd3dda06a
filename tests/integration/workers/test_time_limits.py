"""The signal of a timeout or cancellation ends a coroutine in a pool process, at whatever instruction it arrives."""

import asyncio
import signal
import sys
import time
from contextlib import suppress
from functools import partial
from itertools import count
from uuid import uuid4

import pytest
from celery.exceptions import SoftTimeLimitExceeded

from workers import cancellation
from workers.attempt import coroutines
from workers.pool import time_limits

pytestmark = pytest.mark.real_clock

LONG = 20
"""Seconds after which a target ends by itself, so that a lost signal fails its test."""


@pytest.fixture(autouse=True)
def _clean_process():
    handlers = {number: signal.getsignal(number) for number in coroutines.SIGNALS}
    yield
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)
    cancellation.publish([])
    for number, handler in handlers.items():
        signal.signal(number, handler)
    if coroutines._Loop.runner is not None:
        coroutines._Loop.runner.close()
        coroutines._Loop.runner = None


def call(target, seconds):
    return time_limits.call(lambda: coroutines.finish(target()), uuid4(), seconds)


def time_out(target):
    """Call a coroutine function whose timeout begins inside it, because creating the loop may take longer."""

    async def timed():
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        await target()

    call(timed, seconds=2 * LONG)


class SignalAtLine:
    """Calls a signal's handler at the nth line after `start`, as Python does if the signal arrives there."""

    def __init__(self, number, line):
        self.number, self.lines_left = number, line
        self.place = None
        self.tracer = sys.gettrace()

    def start(self):
        frame = sys._getframe(1)
        while frame.f_code.co_name != "run_forever":
            frame.f_trace = self.trace
            frame = frame.f_back
        sys.settrace(self.trace)

    def stop(self):
        self.lines_left = -1
        sys.settrace(self.tracer)

    def trace(self, frame, event, _argument):
        self.lines_left -= event == "line"
        if event == "line" and self.lines_left == 0:
            self.place = frame.f_code.co_name
            signal.getsignal(self.number)(self.number, frame)
        return self.trace


async def wake_up_and_wait(sender, cleanups):
    try:
        sender.start()
        woken = asyncio.Event()
        asyncio.get_running_loop().call_soon(woken.set)
        await woken.wait()
        sender.stop()
        if sender.place:
            await asyncio.sleep(LONG)
    finally:
        cleanups.append(sender.place)


@pytest.mark.parametrize("run_on_loop", [coroutines.finish, asyncio.run], ids=["async def", "own loop"])
@pytest.mark.parametrize(
    ("number", "error"), [(signal.SIGALRM, SoftTimeLimitExceeded), (cancellation.SIGNAL, cancellation.Cancelled)]
)
def test_a_signal_at_any_line_of_the_event_loop_ends_the_coroutine(run_on_loop, number, error):
    run, cleanups = uuid4(), []
    cancellation.publish([run])
    for line in count(1):
        sender, raised = SignalAtLine(number, line), None
        try:
            time_limits.call(lambda sender=sender: run_on_loop(wake_up_and_wait(sender, cleanups)), run, 2 * LONG)
        except SoftTimeLimitExceeded as exc:
            raised = type(exc)
        finally:
            sender.stop()
        if sender.place is None:
            break
        assert raised is error, f"lost in {sender.place}"
    assert len(cleanups) == line
    assert {"_run_once", "_run", "set", "select"} <= set(cleanups)


def test_a_coroutine_can_await_its_cleanup_after_a_timeout():
    steps = []

    async def target():
        try:
            await asyncio.sleep(LONG)
        finally:
            await asyncio.sleep(3 * coroutines.BLOCKED_AFTER)
            steps.append("cleaned up")

    with pytest.raises(SoftTimeLimitExceeded):
        time_out(target)
    assert steps == ["cleaned up"]


def test_a_coroutine_that_ignores_its_cancellation_still_times_out():
    async def target():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(LONG)

    with pytest.raises(SoftTimeLimitExceeded):
        time_out(target)


@pytest.mark.parametrize("in_other_task", [False, True])
def test_a_timeout_interrupts_a_coroutine_that_blocks_the_loop(in_other_task):
    steps = []

    async def block():
        time.sleep(LONG)  # noqa: ASYNC251
        steps.append("slept")

    async def target():
        await asyncio.gather(block(), asyncio.sleep(LONG), return_exceptions=True)
        steps.append("waited")

    with pytest.raises(SoftTimeLimitExceeded):
        time_out(target if in_other_task else block)
    assert steps == []


def test_celerys_own_soft_time_limit_cancels_a_coroutine_and_its_tasks():
    tasks = []

    def soft_limit(*_):
        raise SoftTimeLimitExceeded

    async def target():
        tasks.append(asyncio.create_task(asyncio.sleep(LONG)))
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGUSR1)
        await asyncio.sleep(LONG)

    signal.signal(signal.SIGUSR1, soft_limit)
    with pytest.raises(SoftTimeLimitExceeded):
        coroutines.finish(target())
    assert tasks[0].cancelled()
    assert signal.getsignal(signal.SIGUSR1) is soft_limit


def test_a_coroutine_that_catches_its_timeout_may_raise_its_own_error():
    async def target():
        try:
            signal.raise_signal(signal.SIGALRM)
            time.sleep(LONG)  # noqa: ASYNC251
        except SoftTimeLimitExceeded:
            raise LookupError from None

    with pytest.raises(LookupError):
        call(target, seconds=2 * LONG)


def test_a_cancellation_at_any_line_after_the_target_leaves_no_timer():
    run = uuid4()
    cancellation.publish([run])

    def target(sender):
        sys._getframe(1).f_trace = sender.trace
        sys.settrace(sender.trace)

    for line in count(1):
        sender = SignalAtLine(cancellation.SIGNAL, line)
        try:
            with suppress(cancellation.Cancelled):
                time_limits.call(partial(target, sender), run, LONG)
        finally:
            place = sender.place
            sender.stop()
        assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)
        if place != "call":
            break
    assert line > 1


def test_a_timeout_during_a_finalizer_is_not_lost():
    class Garbage:
        def __del__(self):
            signal.raise_signal(signal.SIGALRM)

    def target():
        Garbage()
        for _ in range(100 * LONG):
            time.sleep(0.01)

    with pytest.raises(SoftTimeLimitExceeded):
        call(target, seconds=2 * LONG)
