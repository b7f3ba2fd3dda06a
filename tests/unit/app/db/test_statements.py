"""Prebuilt statements."""

import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from sqlalchemy import text

from app import db


def test_compiling_a_statement_holds_no_lock_that_a_fork_could_inherit():
    has_begun, may_end = threading.Event(), threading.Event()

    def compile_slowly(**options):
        has_begun.set()
        may_end.wait()
        return text("SELECT 1").compile(**options)

    slow, other = db.DriverStatement(SimpleNamespace(compile=compile_slowly)), db.DriverStatement(text("SELECT 2"))
    with ThreadPoolExecutor(2) as threads:
        try:
            threads.submit(lambda: slow._compiled)
            assert has_begun.wait(10)
            assert threads.submit(lambda: other._compiled).result(timeout=5) == ("SELECT 2", {})
        finally:
            may_end.set()
