"""Plants a secret in a running stack and lets targets reveal it. It must appear in nothing that the stack shows."""

import base64
import json
import os

import httpx
import pytest
import redis
from support import backups, monitors
from support.collector import Collector
from support.ports import refusing_url
from support.stores import BROKER, ROOT, poll

from app.telemetry import metrics_server

pytestmark = pytest.mark.timeout(600)

SECRET = "Kx7mQ2vT9-pLw4hY3cF/Zr8dN6sBq1"
"""Each part is searched for. A shorter one would occur by chance in CSRF tokens and in backups."""
SENT = "{{secret.TOKEN}}"
ARGUMENT = "the-password-of-an-editor"
"""Editors can read it in the API, but it must not be logged."""

SOURCE = """
import base64, logging, os, time
from threading import Timer
from urllib.parse import quote

import punctual
from celery import shared_task


def reveal():
    secret = os.environ["PUNCTUAL_SECRET_TOKEN"]
    encoded = [base64.b64encode(f"{start}{secret}".encode()).decode() for start in ("", "x", "user:")]
    forms = [secret, quote(secret, safe=""), *encoded]
    for form in forms:
        print(form)
        logging.getLogger("planted").error("refused %s", form)
        punctual.progress(0.5, form)
    Timer(0.5, print, forms).start()  # after the end of the run
    return forms


@shared_task(name="planted.result")
def result():
    return reveal()


@shared_task(name="planted.error")
def error():
    raise ValueError(*reveal())


@shared_task(name="planted.async-result")
async def async_result():
    return reveal()


@shared_task(name="planted.async-error")
async def async_error():
    raise ValueError(*reveal())


@shared_task(name="planted.killed")
def killed():
    reveal()
    time.sleep(1)
    os.kill(os.getpid(), 9)
"""

PROGRAM = """
echo "$TOKEN"; echo "$TOKEN" >&2; printf %s "$TOKEN" | base64; printf %s "$TOKEN" | base64 >&2; exit $0
"""


@pytest.fixture
def collector():
    collector = Collector()
    yield collector
    collector.server.shutdown()
    collector.server.server_close()


@pytest.fixture
def closed_url():
    with refusing_url() as url:
        yield url


@pytest.fixture
def stack(make_stack, collector, receiver, sink, closed_url, tmp_path):
    """A stack whose workers have the secret."""
    (tmp_path / "planted.py").write_text(SOURCE)
    stack = make_stack(BROKER)
    stack.env |= {
        "LOG_LEVEL": "DEBUG",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "PUNCTUAL_NOTIFY_WEBHOOK": sink.url,
        "PUNCTUAL_SHELL": "on",
        "PUNCTUAL_TASK_MODULES": "planted",
        "PUNCTUAL_SECRETS": f"TOKEN@{receiver.url},TOKEN@{closed_url},TOKEN@shell",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)]),
    }
    stack.start("web")
    stack.start("beat")
    worker = stack.start("worker", PUNCTUAL_SECRET_TOKEN=SECRET)
    poll(worker.ready, within=60, every=0.1)
    stack.wait_ready()
    poll(lambda: "planted.result" in stack.api.get("/targets").text, within=60, every=0.2)
    yield stack
    stack.stop_all()


def calls(url, closed_url):
    """Return targets and arguments that reveal the secret, and the expected state of each run."""
    arguments = {"method": "POST", "headers": {"X": f"Bearer {SENT}"}, "json": {"deep": [SENT]}}
    program = {"env": {"TOKEN": SENT}}
    return [
        ("http.request", {"url": f"{url}/?key={SENT}", **arguments}, "succeeded"),
        ("http.request", {"url": f"{url}/moved/{SENT}", **arguments}, "failed"),
        ("http.request", {"url": f"{closed_url}/{SENT}", **arguments}, "failed"),
        ("shell.run", {"argv": ["sh", "-c", PROGRAM, "0"], **program}, "succeeded"),
        ("shell.run", {"argv": ["sh", "-c", PROGRAM, "1"], **program}, "failed"),
        ("shell.run", {"argv": ["no-such-program"], **program}, "failed"),
        ("planted.result", {}, "succeeded"),
        ("planted.error", {}, "failed"),
        ("planted.async-result", {}, "succeeded"),
        ("planted.async-error", {}, "failed"),
        ("planted.killed", {}, "failed"),
    ]


def test_planted_secret_appears_in_nothing_that_a_running_stack_shows(
    stack, collector, receiver, sink, closed_url, tmp_path
):
    texts = {}
    now = {"type": "now"}
    with monitors.events(stack) as received_events:
        tasks = [
            (stack.create(target=target, kwargs=kwargs, schedule=now), state)
            for target, kwargs, state in calls(receiver.url, closed_url)
        ]
        runs = []
        for task, state in tasks:
            [run] = stack.ended(task, within=60)
            assert run["state"] == state, run
            runs.append(run)
        stack.ended(stack.create(target="debug.echo", kwargs={"password": ARGUMENT}, schedule=now))
        for command in ("active", "conf", "reserved", "report", "stats"):
            texts[f"inspect {command}"] = json.dumps(stack.control(command), default=str)
        poll(lambda: monitors.ended_targets(received_events) >= {run["target"] for run in runs} - {"planted.killed"})
        poll(lambda: sink.posts, within=30)
    assert SECRET in receiver.seen[0][2]
    texts["events"] = json.dumps(received_events, default=str)
    texts["notifications"] = repr(sink.posts)
    poll(lambda: runs[-1]["id"].replace("-", "") in b"".join(collector.received).hex(), within=20)
    texts["traces"] = b"".join(collector.received).decode(errors="replace")
    texts |= requested(stack, runs) | metrics(stack) | stored(stack, tmp_path)
    texts |= {f"log of {name}": stack.tail(name, number, lines=10**6) for name, number in stack.nodes}
    assert [name for name, text in texts.items() if name.startswith("log of") and ARGUMENT in text] == []
    assert "refused ***" in texts[f"/api/v1/runs/{runs[-2]['id']}/output"]
    assert [name for name, text in texts.items() if not text and not name.endswith("/output")] == []
    leaks = {(name, part) for name, text in texts.items() for part in parts() if part in text}
    assert leaks == set()


def parts():
    """Yield parts of the secret that are the same in plain text, in URLs and in JSON, and its forms in base64."""
    yield from SECRET.replace("/", "-").split("-")
    for before in range(3):
        yield base64.b64encode(bytes(before) + SECRET.encode()).decode()[4:-4]


def requested(stack, runs):
    """Return the responses of the API and the pages."""
    paths = ["runs", "tasks", "audit", "targets", "secrets", "stats", "incidents", "cluster", "forecast"]
    paths += [f"runs/{run['id']}{part}" for run in runs for part in ("", "/output")]
    paths += [f"tasks/{run['task_id']}" for run in runs]
    texts = {f"/api/v1/{path}": stack.api.get(f"/{path}").text for path in paths}
    with stack.browser() as browser:
        pages = [path for path in paths if path.startswith(("runs", "tasks")) and not path.endswith("/output")]
        texts |= {f"/{path}": browser.get(f"/{path}").raise_for_status().text for path in ("", *pages)}
    return texts


def metrics(stack):
    ports = [stack.port, *range(stack.metrics_port, stack.metrics_port + metrics_server.PORTS)]
    texts = {}
    for port in ports:
        try:
            texts[f"metrics {port}"] = httpx.get(f"http://127.0.0.1:{port}/metrics", timeout=60).text
        except httpx.TransportError:  # fewer processes than ports
            continue
    assert len(texts) >= 3
    return texts


def stored(stack, folder):
    """Return the content of a backup and of Redis."""
    texts = {"backup": backups.content(stack.env["DATABASE_URL"], folder / "backups")}
    with redis.Redis.from_url(stack.env["REDIS_URL"]) as client:
        texts["redis"] = repr([(key, client.dump(key)) for key in client.scan_iter()])
    return texts
