"""Plants a secret by each way into a running stack, and searches each way out for all of them, with each role.

`test_planted_secrets.py` does the same for the encodings in which each executor can reveal one secret.
"""

import hashlib
import json
import os
import sys
from base64 import b32encode
from typing import NamedTuple

import httpx
import pytest
from click.testing import CliRunner
from support import monitors, receivers
from support.collector import Collector
from support.ports import refusing_url
from support.stack import KEY
from support.stores import BROKER, ROOT, poll

from punctual.cli.__main__ import main as command_line

pytestmark = pytest.mark.timeout(600)

ROLES = ("viewer", "operator", "editor", "admin")

SOURCE = """
import json, os
from urllib.parse import urlsplit

from celery import shared_task


@shared_task(name="ways.environment")
def environment():
    print(dict(os.environ))
    return {name: value for name, value in os.environ.items() if name.startswith("PUNCTUAL_")}


@shared_task(name="ways.connect")
def connect():
    parts = urlsplit(os.environ["PUNCTUAL_SECRET_DB"]).password, json.loads(os.environ["PUNCTUAL_SECRET_CRM"])["token"]
    print(*parts)
    raise ConnectionError(*parts)


@shared_task(name="ways.repeat")
def repeat(user, password):
    raise ValueError(f"bad login {user}/{password}")


@shared_task(name="ways.sign-in")
def sign_in(**arguments):
    raise ValueError({"token_count": 9000, **arguments, "error": "quota exceeded"})
"""

PROJECT = """
import httpx

def send():
    httpx.post(open("address").read())
"""


def secret(way):
    """Return a random-looking text of 96 characters that belongs to a way in."""
    text = b32encode(hashlib.sha512(way.encode()).digest()).decode()[:96]
    return "".join(each.lower() if position % 3 else each for position, each in enumerate(text))


def short(way):
    return secret(way)[:24]


class Way(NamedTuple):
    """A task that holds or reveals a secret."""

    target: str
    kwargs: dict
    is_typed: bool = True
    """Whether an editor has typed the secret, and so may read it. Nobody may read a stored secret."""
    fields: dict | None = None


def ways_in(closed, project):
    """Return the ways by their names. `<>` stands for the secret of the way."""
    request, command = "http.request", "shell.run"
    python = [sys.executable]
    call = {"argv": python, "cwd": str(project), "call": {"function": "project:send"}}
    return {
        "header": Way(request, {"url": closed, "headers": {"X-Api-Key": "<>"}}),
        "query": Way(request, {"url": f"{closed}/?token=<>"}),
        "path": Way(request, {"url": f"{closed}/cron/<>"}),
        "form": Way(request, {"url": closed, "method": "POST", "body": "user=ann&password=<>"}),
        "body": Way(request, {"url": closed, "method": "POST", "body": '{"client_secret": "<>"}'}),
        "option": Way(command, {"argv": ["false", "--password", "<>"]}),
        "script": Way(command, {"argv": ["sh", "-c", "false mysqldump -p<> shop"]}),
        "variable": Way(command, {"argv": ["false"], "env": {"DATABASE_URL": "postgres://shop:<>@db/shop"}}),
        "error": Way("ways.sign-in", {"api_key": "<>"}),
        "repeated argument": Way("ways.repeat", {"user": "bob", "password": "<>"}),
        "message header": Way("debug.fail", {}, fields={"message_headers": {"tenant_token": "<>"}}),
        "webhook": Way("debug.fail", {}, fields={"notify": {"webhook": f"{closed}/services/<>"}}),
        "own setting": Way("ways.environment", {}, is_typed=False),
        "part of a URL": Way("ways.connect", {}, is_typed=False),
        "part of JSON": Way("ways.connect", {}, is_typed=False),
        "pieces": Way(
            command,
            {"argv": ["sh", "-c", 'echo "$API" | fold -w 40; exit 1'], "env": {"API": "{{secret.API}}"}},
            is_typed=False,
        ),
        "logged URL": Way(command, call, is_typed=False),
    }


@pytest.fixture
def servers():
    collector = Collector()
    with receivers.sink() as alerts, receivers.sink() as chat, refusing_url() as closed:
        yield collector, alerts, chat, closed
    collector.server.shutdown()
    collector.server.server_close()


@pytest.fixture
def stack(make_stack, servers, tmp_path):
    collector, alerts, chat, _ = servers
    (tmp_path / "ways.py").write_text(SOURCE)
    (tmp_path / "project.py").write_text(PROJECT)
    (tmp_path / "address").write_text(f"{chat.url}/{short('logged URL')}")
    stack = make_stack(BROKER)
    stack.env |= {
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "PUNCTUAL_NOTIFY_WEBHOOK": f"{alerts.url}/{short('own setting')}",
        "PUNCTUAL_SHELL": "on",
        "PUNCTUAL_TASK_MODULES": "ways",
        "PUNCTUAL_SECRETS": "DB@shell,CRM@shell,API@shell",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)]),
    }
    stack.start("web")
    stack.start("beat")
    worker = stack.start(
        "worker",
        PUNCTUAL_KEY=KEY,
        PUNCTUAL_SECRET_DB=f"postgres://shop:{short('part of a URL')}@db.example.com/shop",
        PUNCTUAL_SECRET_CRM=json.dumps({"account": "shop", "token": short("part of JSON")}),
        PUNCTUAL_SECRET_API=secret("pieces"),
    )
    poll(worker.ready, within=60, every=0.1)
    stack.wait_ready()
    poll(lambda: "ways.connect" in stack.api.get("/targets").text, within=60, every=0.2)
    yield stack
    stack.stop_all()


def punctual(stack, key, *words):
    env = {"PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}", "PUNCTUAL_KEY": key}
    result = CliRunner().invoke(command_line, words, env=env)
    assert result.exit_code == 0, result.output
    return result.output


def plant(stack, ways, folder):
    """Create and run a task for each way, and add the ways that need further steps. Return the runs."""
    runs = []
    for name, way in ways.items():
        fields = {"name": name, "target": way.target, "kwargs": way.kwargs, **(way.fields or {})}
        task = stack.create(**json.loads(json.dumps(fields).replace("<>", short(name))), schedule={"type": "manual"})
        runs.append(stack.api.post(f"/tasks/{task['id']}/run").raise_for_status().json())
    own = {"kwargs": {"url": f"https://example.com/?token={short('manual run')}"}}
    task = stack.create(
        name="changed",
        target="ways.sign-in",
        kwargs={"url": f"a://b:{short('old version')}@c"},
        schedule={"type": "manual"},
    )
    for body in ({}, own):
        runs.append(stack.api.post(f"/tasks/{task['id']}/run", json=body).raise_for_status().json())
        stack.ended(task, count=len(runs) - len(ways), within=60)
    stack.api.patch(f"/tasks/{task['id']}", json={"kwargs": {}}).raise_for_status()
    (folder / "jobs.cron").write_text(f"0 5 1 1 * false https://example.com/cron/{short('crontab')}\n")
    punctual(stack, KEY, "import", str(folder / "jobs.cron"), "--from", "crontab")
    poll(lambda: all(stack.api.get(f"/runs/{run['id']}").json()["finished_at"] for run in runs), within=60, every=0.5)
    return runs


def read_as(stack, role, runs):
    """Return two mappings of all that a role can read: where arguments are shown as stored, and everything else."""
    key = stack.api.post("/keys", json={"name": role, "role": role}).json()["key"]
    tasks = [task["id"] for task in stack.api.get("/tasks").json()["items"]]
    details = [f"tasks/{task}" for task in tasks] + [f"runs/{run['id']}" for run in runs]
    masked_paths = ["incidents", "stats", "cluster", "forecast", *(["audit"] if role == "admin" else [])]
    with httpx.Client(base_url=stack.api.base_url, headers={"Authorization": f"Bearer {key}"}, timeout=60) as api:

        def get(*paths):
            return {f"GET /{path}": api.get(f"/{path}").raise_for_status().text for path in paths}

        stored = get("tasks", "runs", *details)
        masked = get(*masked_paths, *(f"runs/{run['id']}/output" for run in runs))
        if role in {"editor", "admin"}:
            masked |= get(*(f"tasks/{task}/versions" for task in tasks))
    with stack.browser(key) as browser:
        stored |= {f"page /{path}": browser.get(f"/{path}").raise_for_status().text for path in details}
        pages = ["", "tasks", "runs", "incidents", *(["audit"] if role == "admin" else [])]
        masked |= {f"page /{path}": browser.get(f"/{path}").raise_for_status().text for path in pages}
    for words in ("tasks list --json", *(f"tasks show {task}" for task in tasks)):
        stored[words] = punctual(stack, key, *words.split())
    for words in ("export", "export --yaml", "tasks list", *(f"runs show {run['id']} --json" for run in runs)):
        masked[words] = punctual(stack, key, *words.split())
    return stored, masked


def find(names, texts):
    """Return each way in whose secret a way out shows."""
    return {(name, place) for name in names for place, text in texts.items() if secret(name)[4:24] in text}


def test_no_way_out_shows_a_secret_to_a_role_that_may_not_read_it(stack, servers, tmp_path):
    collector, alerts, chat, closed = servers
    ways = ways_in(closed, tmp_path)
    with monitors.events(stack) as events:
        runs = plant(stack, ways, tmp_path)
        poll(lambda: all(name in repr(alerts.posts) for name in ("error", "quota exceeded", "changed")), within=90)
        poll(lambda: "ways.sign-in" in monitors.ended_targets(events))
    poll(lambda: runs[-1]["id"].replace("-", "") in b"".join(collector.received).hex(), within=20)
    assert chat.posts
    assert "'token_count': 9000" in str([body for _, _, body in alerts.posts]).replace("\\'", "'")

    typed = {name for name, way in ways.items() if way.is_typed} | {"manual run", "crontab"}
    never = {name for name, way in ways.items() if not way.is_typed} | {"old version"}
    common = {
        "Flower": json.dumps(events, default=str),
        "alerts": repr([body for _, _, body in alerts.posts]),
        "traces": b"".join(collector.received).decode(errors="replace"),
        **{f"log of {name}": stack.tail(name, number, lines=10**6) for name, number in stack.nodes},
    }
    assert find(typed | never, common) == set()
    for role in ROLES:
        stored, masked = read_as(stack, role, runs)
        assert find(typed | never, masked) | find(never, stored) == set(), role
        assert KEY not in str([common, stored, masked]), role
        readable = {name for name, _ in find(typed, stored)}
        assert readable == (typed if role in {"editor", "admin"} else set()), find(typed, stored)

    complete = {"export": punctual(stack, KEY, "export", "--complete")}
    assert {name for name, _ in find(typed, complete)} == typed - {"manual run"}
    for name, words in {"tasks.jsonl": ["import"], "tasks.yaml": ["apply", "--owner", "shop", "--adopt"]}.items():
        punctual(stack, KEY, "export", *(["--yaml"] if "yaml" in name else []), "--output", str(tmp_path / name))
        before = definitions(stack)
        punctual(stack, KEY, *words, str(tmp_path / name))
        assert definitions(stack) == before


def definitions(stack):
    fields = ("args", "kwargs", "message_headers", "notify")
    return {task["id"]: [task[name] for name in fields] for task in stack.api.get("/tasks").json()["items"]}
