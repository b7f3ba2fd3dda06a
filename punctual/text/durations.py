"""Durations as people type them. The API, the pages and the command line all read them here."""

import re
from decimal import Decimal

MAX_LENGTH = 100

UNITS = {
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), Decimal("0.001")),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), Decimal(1)),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), Decimal(60)),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), Decimal(3600)),
    **dict.fromkeys(("d", "day", "days"), Decimal(86_400)),
    **dict.fromkeys(("w", "week", "weeks"), Decimal(604_800)),
}

_NUMBER = r"[0-9]+(?:\.[0-9]+)?"
_PART = rf"(?<![0-9])({_NUMBER})\s*([A-Za-z]+)\s*"


def parse(text: str) -> float:
    """Return the seconds of a text such as `90`, `5min` or `1h30m`, as an integer if possible. May raise ValueError."""
    seconds = _seconds(text.strip()) if len(text) <= MAX_LENGTH else None
    if seconds is None:
        raise ValueError(f"{text[:MAX_LENGTH]!r} is not a duration such as 90s, 5m, 2h or 30d.")
    return int(seconds) if seconds == int(seconds) else float(seconds)


def _seconds(text: str) -> Decimal | None:
    if re.fullmatch(_NUMBER, text):
        return Decimal(text)
    # in other tools, 1M is a month
    if not re.fullmatch(f"(?:{_PART})+", text) or re.match(rf"{_NUMBER}\s*M$", text):
        return None
    parts = [(Decimal(number), UNITS.get(unit.lower(), Decimal(0))) for number, unit in re.findall(_PART, text)]
    units = [unit for _, unit in parts]
    if not all(units) or units != sorted({*units}, reverse=True):
        return None
    return sum((number * unit for number, unit in parts), Decimal(0))
