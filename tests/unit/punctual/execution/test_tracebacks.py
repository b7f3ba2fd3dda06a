"""The tracebacks of failed runs."""

import asyncio
import math
import re
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery.exceptions import Retry

from app.broker.celery_app import celery_app
from app.messages import Message, RunReference
from punctual import PermanentFailure
from punctual.execution import tracebacks
from workers.attempt import outcomes
from workers.pool import time_limits
from workers.pool.execution import Execution
from workers.targets import debug, http


def error_of(function, *args):
    """Execute a target as a worker does, and return the error that is recorded."""
    reference = RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1)
    celery_app.tasks.pop("test.function", None)
    celery_app.task(function, name="test.function", shared=False)  # other tests create apps
    message = Message(reference, "test.function", "default", 5, [*args], {}, timedelta(minutes=1))
    return Execution(None, "w").call(message).error


def divide():
    try:
        return 1 / 0
    except ZeroDivisionError as exc:
        raise ValueError("no") from exc


async def divide_later():
    return divide()


@pytest.mark.parametrize("function", [divide, divide_later])
def test_a_traceback_starts_in_the_code_of_the_user(function):
    lines = error_of(function)["traceback"].splitlines()
    assert {line.split('"')[1] for line in lines if line.startswith("  File")} == {__file__}
    assert f", in {function.__name__}" in lines[lines.index("Traceback (most recent call last):", 5) + 1]
    assert "ZeroDivisionError: division by zero" in lines
    assert lines[-1] == "ValueError: no"


def test_the_traceback_of_a_task_group_shows_only_the_code_of_the_user():
    async def divide_in_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.wait_for(divide_later(), 60))

    trace = error_of(divide_in_group)["traceback"]
    assert set(re.findall('File "(.+?)"', trace)) == {__file__}
    assert "ZeroDivisionError: division by zero" in trace


def test_the_traceback_of_a_timeout_does_not_show_the_signal_handler():
    def wait():
        time_limits._time_out(0, None)

    lines = error_of(wait)["traceback"].splitlines()
    assert [line for line in lines if line.startswith("  File")] == [lines[1]]
    assert lines[1].endswith(", in wait")


def test_an_error_before_the_users_code_has_no_traceback():
    error = error_of(divide, "too much")
    assert error["message"] == "divide() takes 0 positional arguments but 1 was given"
    assert error["traceback"] is None


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_target_that_returns_code_without_running_it_fails():
    async def forget_await():
        return divide_later()

    def generate():
        yield divide()

    async def generate_later():
        yield divide()

    for function in (forget_await, generate, generate_later):
        assert "whose code has not run" in error_of(function)["message"]


def test_the_debug_target_shows_an_example_of_a_traceback():
    assert "in fail\n" in error_of(debug.fail.run)["traceback"]


def test_http_request_shows_no_traceback():
    assert error_of(http.request.run, "https://{}/")["traceback"] is None


def test_autoretry_for_does_not_repeat_a_permanent_failure():
    outcome = outcomes.failed(Retry(exc=PermanentFailure("no account"), when=1))
    assert (outcome.retry_after, outcome.error["type"]) == (math.inf, "PermanentFailure")


OWN, INNER = "/srv/shop/app/jobs.py", "/srv/shop/app/orders.py"
LIBRARY, STANDARD = "/srv/shop/.venv/lib/python3.13/site-packages/httpx/_api.py", "/usr/lib/python3.11/json/decoder.py"


@pytest.mark.parametrize(
    ("files", "place"),
    [
        ([OWN, INNER], f"{INNER}, line 2"),
        ([OWN, LIBRARY, STANDARD], f"{OWN}, line 1"),
        ([LIBRARY], f"{LIBRARY}, line 1"),
    ],
)
def test_the_innermost_line_of_the_project_wins_over_those_of_libraries(files, place):
    frames = "".join(f'  File "{file}", line {line}, in run\n    run()\n' for line, file in enumerate(files, 1))
    assert tracebacks.innermost(f"Traceback (most recent call last):\n{frames}KeyError: 1\n") == f"{place}, in run"


def test_an_error_without_a_traceback_has_no_place():
    assert tracebacks.innermost(None) is None
