"""Defers calls of `bench.reminders` that note their lateness: `timed_calls FIRST_TIMESTAMP COUNT INTERVAL`."""

import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from bench.reminders import app, note_lateness


def defer(due: float) -> None:
    note_lateness.apply_async([due], eta=datetime.fromtimestamp(due, UTC))


if __name__ == "__main__":
    first, count, interval = map(float, sys.argv[1:])
    with ThreadPoolExecutor(app.conf.broker_pool_limit) as threads:
        list(threads.map(defer, [first + number * interval for number in range(int(count))]))
