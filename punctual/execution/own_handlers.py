"""Notices the signals that reach a function's own handlers, because the function may then return early."""

import _signal  # type: ignore[import-not-found]
import signal
from collections.abc import Callable, Container
from functools import partial
from types import FrameType
from typing import Any

Note = Callable[[Any, int, FrameType | None], None]


def watch(numbers: Container[int], note: Note) -> None:
    """Call `note` before each handler that this process installs for these signals from now on."""
    install = _signal.signal  # `signal.signal` calls it, also after `from signal import signal`

    def install_watched(number: int, handler: Any) -> Any:
        if number in numbers and callable(handler):
            handler = partial(_call, note, _unwrap(handler))
        return install(number, handler)

    _signal.signal = install_watched


def current(number: int) -> Any:
    return _unwrap(signal.getsignal(number))


def _unwrap(handler: Any) -> Any:
    return handler.args[1] if isinstance(handler, partial) and handler.func is _call else handler


def _call(note: Note, handler: Any, number: int, frame: FrameType | None) -> None:
    note(handler, number, frame)
    handler(number, frame)
