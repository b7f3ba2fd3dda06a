"""Logs a lasting condition once, instead of at each attempt that it spoils."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from app import errors


class Outage:
    """A lasting condition, such as an unavailable database. It is logged when it begins, changes and ends."""

    def __init__(self, log: logging.Logger) -> None:
        self.log = log
        self.text: str | None = None

    def begin(self, message: str, *args: object, exc_info: bool = False) -> None:
        """Log a warning, unless the last warning had the same text."""
        text = message % args
        if text != self.text:
            self.log.warning("%s", text, exc_info=exc_info)
        self.text = text

    def end(self, message: str, *args: object) -> None:
        """Log that the condition has ended, if it had begun."""
        if self.text is not None:
            self.log.info(message, *args)
        self.text = None

    @contextmanager
    def log_errors(self, name: str) -> Iterator[None]:
        """Log an error of the `with` block instead of raising it, because the caller repeats the block. Log when the
        block succeeds again."""
        try:
            yield
        except errors.WrongClock as exc:
            self.begin("%s waits: %s", name, exc)
        except errors.Unavailable as exc:
            self.begin("%s waits: %s", name, exc.reason)
        except Exception as exc:  # noqa: BLE001 - the next attempt may succeed
            self.begin("%s failed with %s; retrying", name, type(exc).__name__, exc_info=True)
        else:
            self.end("%s works again", name)
