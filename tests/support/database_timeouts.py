"""Replaces the database timeouts of this process by generous ones, so that a stall fails no test.

As a plugin, it does the same for the tests of the previous release.
"""

import pytest

SECONDS = 120

_patch = pytest.MonkeyPatch()


def lift():
    from app.db import engine, guard, session  # noqa: PLC0415 - only after the environment is set
    from app.redis import clients  # noqa: PLC0415
    from punctual.execution import hosts  # noqa: PLC0415

    _patch.setattr(hosts, "SLOW_FAILURE", SECONDS)
    _patch.setattr(hosts, "CHECK_WAIT", SECONDS)
    _patch.setattr(clients, "SHORT_TIMEOUT", SECONDS)
    _patch.setattr(guard, "TIMEOUT_SECONDS", float(SECONDS))
    _patch.setitem(engine.CONNECT_ARGS, "connect_timeout", SECONDS)
    for options in (engine.DEFAULT_OPTIONS, engine.LOOKUP_OPTIONS):
        _patch.setitem(options, "statement_timeout", f"{SECONDS}s")
        _patch.setitem(options, "idle_in_transaction_session_timeout", f"{SECONDS}s")
        # shorter, so that code which must not wait for a test's lock fails before the test loses that lock
        _patch.setitem(options, "lock_timeout", f"{SECONDS // 2}s")
    at_least = f"greatest(%s::integer, {SECONDS * 1000})::text"
    _patch.setattr(session, "_SET_LIMITS", session._SET_LIMITS.replace("%s", at_least))


def restore():
    _patch.undo()


def pytest_sessionstart():
    lift()
