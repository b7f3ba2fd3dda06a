"""Threads inherit the current run, without harm to other threads or to the libraries that patch them too."""

import itertools
import json
import os
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from support.ports import refusing_url
from support.stores import ROOT

import punctual

RUN = punctual.CurrentRun(id="1", task_id="2", task_name="report", scheduled_for=datetime(2000, 1, 1, tzinfo=UTC))

tenant = ContextVar("tenant", default=None)


@pytest.mark.slow
@pytest.mark.parametrize("order", list(itertools.permutations(["sentry", "opentelemetry", "punctual"])), ids="-".join)
def test_threads_work_with_other_patches_in_any_order(order):
    with refusing_url() as url:
        command = [sys.executable, "-m", "tests.strangers.monitors", *order]
        printed = subprocess.check_output(command, cwd=ROOT, env=os.environ | {"MONITORS_URL": url})
    inside, outside = json.loads(printed)

    assert set(inside["run"].values()) == {"1"}, inside
    assert set(inside["baggage"].values()) == {"acme"}, inside
    assert set(outside["run"].values()) == {None}, outside
    for kind, has_own_scope in outside["has_own_scope"].items():
        # OpenTelemetry hides timers from the patches after it, so Sentry may not fork their scope
        assert kind == "timer" or inside["has_own_scope"][kind] == has_own_scope, kind


def test_threads_outside_a_run_are_left_alone():
    with punctual.running(RUN):
        token = tenant.set("acme")
    seen = []
    thread = threading.Thread(target=lambda: seen.append((tenant.get(), "run" in vars(thread))))
    thread.start()
    thread.join()
    with ThreadPoolExecutor(1) as pool:
        seen.append(pool.submit(tenant.get).result())
    tenant.reset(token)

    assert seen == [(None, False), None]


def test_a_pool_that_outlives_a_run_does_not_keep_that_run():
    with ThreadPoolExecutor(1, initializer=lambda: tenant.set(punctual.current_run().id)) as pool:
        for run in (RUN, replace(RUN, id="3")):
            with punctual.running(run):
                assert pool.submit(punctual.current_run).result() == run
        assert isinstance(pool.submit(punctual.current_run).exception(), RuntimeError)
        assert pool.submit(tenant.get).result() == "1"


def test_the_values_of_a_run_replace_those_that_an_earlier_call_has_left_in_a_pool():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(tenant.set, "earlier").result()
        with punctual.running(RUN):
            token = tenant.set("acme")
            seen = pool.submit(tenant.get).result()
            tenant.reset(token)

    assert seen == "acme"


def test_an_ended_thread_needs_no_garbage_collector():
    with punctual.running(RUN):
        thread = threading.Thread()
        thread.start()
    thread.join()
    reference = weakref.ref(thread)
    del thread

    assert reference() is None
