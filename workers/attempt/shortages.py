"""Why runs have recently waited in this worker. It announces the reasons, so that incidents can name them."""

import time

from app.db import pools
from app.monitoring import bottlenecks
from app.monitoring.bottlenecks import Capacity

RECENT = 60.0
"""Seconds for which a shortage is announced, because beats find late runs some time after their slots."""

_latest: dict[Capacity, tuple[float, str]] = {}


def note(capacity: Capacity, bottleneck: str) -> None:
    _latest[capacity] = time.monotonic(), bottleneck


def recent() -> dict[Capacity, str]:
    if pools.was_refused(within=RECENT):  # the runs then wait although there are places
        return dict.fromkeys(Capacity, bottlenecks.CONNECTIONS)
    return {capacity: text for capacity, (at, text) in tuple(_latest.items()) if time.monotonic() - at < RECENT}
