"""The pause that a busy receiver asks for with the header Retry-After, see RFC 9110."""

import math
import re
from datetime import UTC
from email.utils import parsedate_to_datetime

from app import clock
from app.outgoing import exchange

MAX_PAUSE = 3600.0
"""Maximum seconds to wait."""

PAUSE_STATUSES = {429, 503}

NUMBER = re.compile(r"\d+(\.\d*)?|\.\d+")
"""Seconds. The standard allows no decimals, but some services send them."""


def seconds(response: exchange.Response) -> float | None:
    """Return the pause, if any. It has at least a second, so that attempts do not follow each other at once."""
    header = response.headers.get("retry-after", "").strip()
    if response.status not in PAUSE_STATUSES or not header:
        return None
    try:
        pause = math.ceil(min(float(header), MAX_PAUSE)) if NUMBER.fullmatch(header) else _seconds_until(header)
    except (TypeError, ValueError, OverflowError):
        return None
    return min(max(float(pause), 1.0), MAX_PAUSE)


def _seconds_until(date: str) -> float:
    moment = parsedate_to_datetime(date)
    return (moment.replace(tzinfo=moment.tzinfo or UTC) - clock.now()).total_seconds()  # asctime dates name no zone
