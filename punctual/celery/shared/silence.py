"""Slows down repeated messages while Punctual does not answer, because Redis lets no message expire."""

from kombu import Connection

MAX_INTERVAL = 3_600.0

SHARE = 0.1
"""The pause between two messages, as a share of the time without an answer."""


def stretch(interval: float, silence: float, connection: Connection) -> float:
    """Return the seconds until the next message, after `silence` seconds without an answer.

    A long pause delays nothing, because Punctual answers the waiting messages when it returns.
    """
    if connection.transport.driver_type == "amqp":
        return interval
    return max(interval, min(SHARE * silence, MAX_INTERVAL))
