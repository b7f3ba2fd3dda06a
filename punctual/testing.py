"""For tests of code that uses `punctual.Client`: a client that records requests and sends none."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any, NamedTuple
from unittest import mock
from urllib.parse import unquote
from uuid import uuid4

import httpx

from punctual import _http
from punctual.client import Client
from punctual.types import Json

DEFAULTS: Json = {"description": "", "labels": {}, "args": [], "kwargs": {}, "queue": "default", "priority": 5}
KEPT = ("id", "name", "state", "note", "created_at", "version")
"""The fields of a task that stay when its definition is replaced."""


class Request(NamedTuple):
    """A request as the server would have received it."""

    method: str
    path: str
    body: Any


class RecordingClient(Client):
    """Keeps tasks and runs in memory. It does not check schedules or targets, and never executes a run."""

    def __init__(self, url: str | None = None, key: str | None = None, *, timeout: float | None = None) -> None:  # noqa: ARG002 - as `Client`
        self.requests: list[Request] = []
        self.responses: dict[str, Any] = {}
        """Prepared responses by method and path, such as `GET /stats`."""
        self._memory = _Memory()
        self.server = "the recording client"
        self.options: Json = {"base_url": "http://punctual.invalid", "transport": httpx.MockTransport(self._respond)}
        self._http = httpx.Client(**self.options)

    def close(self) -> None:
        """Do nothing, so that a test can read the tasks after the tested code has closed the client."""

    def _respond(self, sent: httpx.Request) -> httpx.Response:
        segments = sent.url.raw_path.decode().partition("?")[0].removeprefix(_http.BASE).split("/")[1:]
        request = Request(sent.method, sent.url.path.removeprefix(_http.BASE), json.loads(sent.content or "null"))
        self.requests.append(request)
        if (route := f"{request.method} {request.path}") in self.responses:
            return httpx.Response(HTTPStatus.OK, json=self.responses[route])
        try:
            content = self._memory.respond([request.method, *map(unquote, segments)], request.body, sent.url.params)
        except _Refusal as exc:
            return httpx.Response(exc.args[0], json={"message": exc.args[1]})
        except NotImplementedError:
            raise NotImplementedError(f"prepare a response with `client.responses[{route!r}] = …`") from None
        return httpx.Response(HTTPStatus.OK, json=content)


@contextmanager
def recording() -> Iterator[RecordingClient]:
    """Let each `Client` and `AsyncClient` that is created in this block use one `RecordingClient`."""
    client = RecordingClient()
    with mock.patch.object(_http, "connection", return_value=(client.server, client.options)):
        yield client


class _Refusal(Exception):
    """The status and message of an error response."""


class _Memory:
    """The tasks and runs of a `RecordingClient`, by id."""

    def __init__(self) -> None:
        self.tasks: dict[str, Json] = {}
        self.runs: dict[str, Json] = {}

    def respond(self, route: list[str], body: Any, query: httpx.QueryParams) -> Any:
        match route:
            case ["POST", "tasks"]:
                return self._save(body, {})
            case ["PUT", "tasks", "by-name", name]:
                return self._save(body | {"name": name}, self._named(name) or {})
            case ["GET", "tasks" | "runs" as kind]:
                return {"items": [item for item in reversed(getattr(self, kind).values()) if _matches(item, query)]}
            case ["GET", "runs", run]:
                return _found(self.runs.get(run))
            case [method, "tasks", "by-name", name]:
                return self._use(_found(self._named(name)), [method], body)
            case [method, "tasks", task, *action] if _http.is_id(task):
                return self._use(_found(self.tasks.get(task)), [method, *action], body)
        raise NotImplementedError

    def _use(self, task: Json, route: list[str], body: Any) -> Json:
        match route:
            case ["GET"]:
                return task
            case ["PATCH"]:
                return self._save(task | body, task)
            case ["DELETE"]:
                return self.tasks.pop(task["id"])
            case ["POST", "pause" | "resume" as action]:
                state = "paused" if action == "pause" else "active"
                note = body.get("note", task["note"]) if action == "pause" else None
                return self._save(task | {"state": state, "note": note}, task)
            case ["POST", "run"]:
                run = {"id": str(uuid4()), "task_id": task["id"], "task_name": task["name"], "target": task["target"]}
                return self.runs.setdefault(run["id"], run | {"state": "pending", "trigger": "manual", "attempt": 1})
        raise NotImplementedError

    def _save(self, fields: Json, old: Json) -> Json:
        if missing := [name for name in ("target", "schedule") if name not in fields]:
            raise _Refusal(HTTPStatus.UNPROCESSABLE_ENTITY, f"A task needs a {missing[0]}.")
        if self._named(fields.get("name")) not in (None, old):
            raise _Refusal(HTTPStatus.CONFLICT, "Another task has this name. Choose a different one.")
        new = {"id": str(uuid4()), "state": "active", "note": None, "created_at": datetime.now(UTC).isoformat()}
        kept = {name: old[name] for name in KEPT} if old else new
        task: Json = DEFAULTS | kept | fields | {"id": kept["id"]}
        task["name"] = task.get("name") or f"{task['target']}-{task['id']}"
        task["version"] = old.get("version", 0) + (task != old)
        self.tasks[task["id"]] = task
        return task

    def _named(self, name: str | None) -> Json | None:
        return next((task for task in self.tasks.values() if task["name"] == name), None)


def _found(item: Json | None) -> Json:
    if item is None:
        raise _Refusal(HTTPStatus.NOT_FOUND, "There is no such task or run.")
    return item


def _matches(item: Json, query: httpx.QueryParams) -> bool:
    if query.keys() - {"limit", "q", "label", "state", "target", "queue", "task_id"}:
        raise NotImplementedError
    labels = [label.partition(":") for label in query.get_list("label") if label]
    return (
        all(item.get(name) == query[name] for name in query.keys() & {"state", "target", "queue", "task_id"})
        and query.get("q", "").lower() in item.get("name", "").lower()
        and all(item.get("labels", {}).get(key) == value for key, _, value in labels)
    )
