"""Results that one request computes for all others."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from app import errors
from web import ttl_cache


def test_one_caller_waits_for_an_unresponsive_server_and_the_others_get_the_last_result(monkeypatch):
    monkeypatch.setattr(ttl_cache, "MAX_WAIT", 60)  # a caller that waits outlasts the computation, which then fails
    is_computing, may_finish = threading.Event(), threading.Event()
    calls = []

    def compute():
        calls.append(len(calls))
        if len(calls) > 1:
            is_computing.set()
            assert may_finish.wait(30)
        return calls[-1]

    cached_result = ttl_cache.Cached(compute=compute, ttl=0.0)
    assert cached_result() == 0
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(cached_result)
        assert is_computing.wait(30)
        assert [cached_result() for _ in range(100)] == [0] * 100
        may_finish.set()
        assert waiting.result(30) == 1


def test_callers_are_rejected_soon_while_the_first_result_is_computed():
    is_computing, may_finish = threading.Event(), threading.Event()

    def compute():
        is_computing.set()
        assert may_finish.wait(30)
        return 1

    cached_result = ttl_cache.Cached(compute=compute, ttl=60.0)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(cached_result)
        assert is_computing.wait(30)
        with pytest.raises(errors.Unavailable, match="still being checked"):
            cached_result()
        may_finish.set()
        assert waiting.result(30) == cached_result() == 1
