"""Turns the signals that stop this process into an exception."""

import signal
from types import FrameType

STOP_SIGNALS = {
    signal.SIGINT: "of Ctrl-C",
    signal.SIGTERM: "of SIGTERM",
    signal.SIGHUP: "the terminal was closed. Use nohup or `punctual service install` to keep it running",
}
"""The signals that stop this process, each with the end of the sentence "stopping, because…"."""


class Stopped(KeyboardInterrupt):
    """A stop signal has arrived. The message is its entry in STOP_SIGNALS."""


def stop_signals() -> list[signal.Signals]:
    """Return the signals that stop this process. SIGHUP stays ignored if it was started so, as by `nohup`."""
    is_detached = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return [number for number in STOP_SIGNALS if not (is_detached and number == signal.SIGHUP)]


def interrupt_on_signal() -> None:
    """Raise Stopped at the first stop signal, and ignore further ones so that they cannot break the cleanup."""

    def interrupt(number: int, _frame: FrameType | None) -> None:
        for each in STOP_SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        raise Stopped(STOP_SIGNALS[signal.Signals(number)])

    for number in stop_signals():
        signal.signal(number, interrupt)
