"""Counts the statements and the written rows of each chore, by transaction."""

from collections import Counter, defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import wraps
from threading import current_thread, main_thread

import psycopg
from psycopg.pq import TransactionStatus

from app import clock

STATEMENT_TIME = 0.005
"""Seconds that each statement seems to take. Otherwise a batch with a time limit would never reach it."""


@dataclass
class Cost:
    statements: int = 0
    longest: Counter = field(default_factory=Counter)
    """The statements of the longest transaction."""
    most_rows: int = 0
    """The most rows that one statement has written."""


class Meter:
    def __init__(self, monkeypatch):
        self.costs = defaultdict(Cost)
        self.cost = None
        self.transactions = {}
        for name in ("execute", "executemany"):
            monkeypatch.setattr(psycopg.Cursor, name, self._counted(getattr(psycopg.Cursor, name)))
        still = clock.monotonic
        monkeypatch.setattr(clock, "monotonic", lambda: still() + self._time_in_transactions())

    @contextmanager
    def case(self, name):
        self.cost = self.costs[name]
        try:
            yield self.cost
        finally:
            self.cost = None
            self.transactions.clear()

    def _time_in_transactions(self):
        counts = [each.total() for connection, each in self.transactions.copy().items() if _is_open(connection)]
        return STATEMENT_TIME * sum(counts)

    def _counted(self, execute):
        @wraps(execute)
        def counted(cursor, query, *args, **options):
            cost, connection = self.cost, cursor.connection
            if cost is None or current_thread() is not main_thread():
                return execute(cursor, query, *args, **options)
            if not _is_open(connection):
                self.transactions[connection] = Counter()
            transaction = self.transactions.setdefault(connection, Counter())
            transaction[" ".join(str(query).split())[:120]] += 1
            cost.statements += 1
            cost.longest = max(cost.longest, transaction, key=Counter.total)
            result = execute(cursor, query, *args, **options)
            if (cursor.statusmessage or str(query).lstrip()).startswith(("INSERT", "UPDATE", "DELETE")):
                cost.most_rows = max(cost.most_rows, cursor.rowcount)
            return result

        return counted


def _is_open(connection):
    return connection.info.transaction_status == TransactionStatus.INTRANS
