"""Runs the app `strangers/twin` with stock Celery and with Punctual, and compares what it sees.

A table is a module with these names. `acceptance/test_comparison.py` starts all tables together on one pair of workers.

    ROWS           the cases, as `Row` by name
    start(pair)    starts the cases of `pair.rows(ROWS)` on both sides, without waiting
    check(pair)    asserts what only Punctual shows, once the journals of both sides agree

`programs` is no such table. It compares files and logs, and includes Punctual's own worker.
"""
