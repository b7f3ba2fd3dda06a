"""The times of runs as their targets see them."""

from datetime import datetime
from functools import lru_cache
from zoneinfo import ZoneInfo


@lru_cache(maxsize=64)  # many runs share their slot
def of(time: datetime, timezone: str) -> datetime:
    """Return a time as the API shows it, without the microsecond that distinguishes manual runs."""
    return time.replace(microsecond=time.microsecond // 1000 * 1000).astimezone(ZoneInfo(timezone))
