"""The Python client of the REST API, with prepared responses."""

import asyncio
import inspect
import re
import textwrap
import uuid
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta

import pytest
from support.callers import KEY
from support.scripted import Script, serving
from support.stores import ROOT

import punctual
from punctual.client import AsyncClient, Client
from punctual.errors import Misconfigured, Rejected, Unreachable
from punctual.types import Run, Task

UUID = "0190a6b2-1111-7000-8000-000000000000"
OPERATIONS = {name for name, _ in inspect.getmembers(Client, inspect.isfunction) if name[0] != "_"}


@pytest.fixture
def serve():
    """Return a function that starts a server with these responses, and returns it with a client."""
    opened = []

    def call(responses):
        script = Script(responses)
        context = serving(script)
        url = context.__enter__()
        client = Client(url, "a-key")
        opened.append((client, context))
        return script, client

    yield call
    for client, context in opened:
        client.close()
        context.__exit__(None, None, None)


def test_the_asynchronous_client_has_every_method_of_the_client():
    missing = {name for name in OPERATIONS if not hasattr(AsyncClient, name)}
    assert missing == {"lines", "send"}
    for name in OPERATIONS - missing - {"close"}:
        assert inspect.signature(getattr(AsyncClient, name)) == inspect.signature(getattr(Client, name)), name


def test_asynchronous_calls_run_at_the_same_time(serve):
    _, client = serve({"GET /tasks/by-name/tea": {"id": UUID}, "GET /runs": {"items": [{"id": 1}], "next": None}})

    async def main():
        async with AsyncClient(client.server, "a-key") as client_:
            pages = client_.runs()
            assert isinstance(pages, AsyncIterator)
            tasks = await asyncio.gather(*(client_.get_task("tea") for _ in range(20)))
            return tasks, [run async for run in pages]

    tasks, runs = asyncio.run(main())
    assert tasks == [{"id": UUID}] * 20
    assert runs == [{"id": 1}]


def test_a_task_is_found_by_name_even_if_the_name_looks_like_an_id(serve):
    script, client = serve({f"GET /tasks/by-name/{UUID}": {"id": "2"}})
    assert client.get_task(UUID) == {"id": "2"}
    assert [request["path"] for request in script.requests] == [f"/tasks/{UUID}", f"/tasks/by-name/{UUID}"]


def test_a_missing_task_is_named_in_the_error(serve):
    _, client = serve({})
    with pytest.raises(Rejected, match=r"There is no task 'tea'\.") as caught:
        client.get_task("tea")
    assert caught.value.status == 404


def test_a_name_never_changes_the_path_of_a_request(serve):
    script, client = serve({"GET /tasks": {"items": [], "next": None}})
    for call, text in (
        (client.get_task, ".."),
        (client.delete_task, "."),
        (client.get_run, ".."),
        (client.get_run, "a"),
    ):
        with pytest.raises(Rejected, match="There is no"):
            call(text)
    assert script.requests == []


def test_a_repeated_request_keeps_its_idempotency_key(serve, monkeypatch):
    monkeypatch.setattr("punctual.client.time.sleep", lambda _: None)
    busy = (503, {"message": "Unavailable.", "errors": {}}, {"Retry-After": "1"})
    script, client = serve({"POST /tasks": [busy, {"id": UUID}]})
    assert client.create_task({"target": "debug.echo"}) == {"id": UUID}
    first, second = (request["headers"]["Idempotency-Key"] for request in script.requests)
    assert first == second


def test_times_and_ids_may_be_python_objects(serve):
    script, client = serve({"POST /tasks": {"id": UUID}})
    schedule = {"type": "once", "at": datetime(2090, 1, 15, 9, tzinfo=UTC)}
    client.create_task({"schedule": schedule, "timeout": timedelta(minutes=2), "kwargs": {"id": uuid.UUID(UUID)}})
    assert script.requests[0]["body"] == {
        "schedule": {"type": "once", "at": "2090-01-15T09:00:00+00:00"},
        "timeout": 120,
        "kwargs": {"id": UUID},
    }
    with pytest.raises(TypeError, match="cannot be sent as JSON"):
        client.create_task({"kwargs": {"client": client}})


def test_the_documented_example_works(url, monkeypatch):
    monkeypatch.setenv("PUNCTUAL_URL", url)
    monkeypatch.setenv("PUNCTUAL_KEY", KEY)
    schedule, trigger = re.findall(
        r"<!-- client(?:-runs)? -->\n```python\n(.+?)```", (ROOT / "docs/guides/python.md").read_text(), re.DOTALL
    )
    exec(schedule + textwrap.indent(trigger, "    "), {})  # inside the `with` block, which closes the client
    with Client() as client:
        [run] = client.runs()
        assert run["task_name"] == "remind/42"


def test_a_wrong_address_is_reported_before_any_request():
    with pytest.raises(Misconfigured, match="must start with http"):
        Client("localhost:8000")
    with Client("http://127.0.0.1:1") as client, pytest.raises(Unreachable, match="Connection refused"):
        next(client.tasks())


def test_the_types_have_the_fields_of_the_api():
    from app import schemas  # noqa: PLC0415 - only this test needs the server

    assert Task.__annotations__.keys() == schemas.ListedTaskSchema().fields.keys()
    assert schemas.RunDetailSchema().fields.keys() - {"cancelling"} <= Run.__annotations__.keys()


def test_importing_the_package_loads_neither_httpx_nor_celery():
    import subprocess  # noqa: PLC0415
    import sys  # noqa: PLC0415

    code = "import sys, punctual; punctual.RetryLater; print({'httpx', 'celery', 'click'} & set(sys.modules))"
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert printed == "set()\n"
    assert punctual.Client is Client
