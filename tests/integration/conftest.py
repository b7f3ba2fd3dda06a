"""Fixtures for the API: an app that uses the database of the tests, and clients with and without a key."""

import importlib
import json
import threading
import time

import pytest
from click.testing import CliRunner
from sqlalchemy import make_url
from support import scripted as script_server
from support.browsing import token
from support.callers import KEY, Caller, signed_in
from support.stores import poll
from support.tabs import page_fixture  # noqa: F401 - a fixture
from werkzeug.serving import make_server

from app import db, settings
from app.tasks import lifecycle
from punctual.cli.__main__ import main as command_line

CONFIGURING_MODULES = (
    "beat.main",
    "workers.apps.app_reports",
    "workers.apps.remote_api",
    "workers.targets.canary",
    "workers.targets.debug",
    "workers.targets.http",
    "workers.targets.notifications",
    "workers.targets.shell",
)
"""Their import changes the Celery app. That app must not depend on the test files that a process collects."""

for _module in CONFIGURING_MODULES:
    importlib.import_module(_module)

DEAD_PORT = 1
"""An address on which no server listens."""


@pytest.fixture(autouse=True)
def _long_leases():
    """Keep the leases of beats through a stall. Redis has a real clock, and a beat with a still one would not renew."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("beat.leases.TTL", 600.0)
        yield


@pytest.fixture(scope="session")
def app(migrated):
    from web import main  # noqa: PLC0415 - only after the environment stands

    return main.create_app()


@pytest.fixture
def configure(monkeypatch):
    """Return a function that changes settings for this test."""

    def call(**arguments):
        for name, value in arguments.items():
            monkeypatch.setenv(name, str(value))
        settings.load.cache_clear()

    yield call
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.fixture
def app_with(database, configure):
    """Return a function that creates an app with other settings."""
    from web import main  # noqa: PLC0415 - only after the environment stands

    def make(**changed):
        configure(**changed)
        return main.create_app()

    return make


@pytest.fixture
def create(fields):
    """Return a function that creates a task without the API, and returns its row."""

    def call(**changed):
        with db.transaction() as session:
            return lifecycle.create(session, db.now(session), fields(**changed))

    return call


@pytest.fixture
def anonymous(app, database):
    """A client without a key, for a web process that has not connected to its databases yet."""
    from web.api.system import health  # noqa: PLC0415

    health.unavailable.clear()
    return app.test_client()


@pytest.fixture
def client(app, database):
    """A client with the administrator's key."""
    return signed_in(app)


@pytest.fixture
def register(client):
    """Return a function that creates a task through the API. Its default schedule is every hour."""

    def call(**arguments):
        body = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}} | arguments
        answer = client.post("/api/v1/tasks", json=body)
        assert answer.status_code == 201, answer.json
        return answer.json

    return call


@pytest.fixture
def task(register):
    return register()


@pytest.fixture
def run(client, task):
    """A run that waits to be claimed."""
    answer = client.post(f"/api/v1/tasks/{task['id']}/run")
    assert answer.status_code == 202, answer.json
    return answer.json


@pytest.fixture
def browser(app, database):
    """A browser that is signed in with the administrator's key."""
    client = app.test_client()
    page = client.get("/sign-in").text
    answer = client.post("/sign-in", data={"csrf_token": token(page), "key": KEY})
    assert (answer.status_code, answer.headers["Location"]) == (303, "/")
    return client


@pytest.fixture
def send(browser):
    """Return a function that sends a form with the CSRF token of this session."""

    def call(address, **data):
        return browser.post(address, data=data | {"csrf_token": token(browser.get("/tasks/new").text)})

    return call


@pytest.fixture
def visitor(app, client):
    """Return a function that signs in another browser, with a new key of the given role."""

    def enter(role, **bounds):
        key = client.post("/api/v1/keys", json={"name": f"a {role}", "role": role} | bounds).json
        browser = app.test_client()
        page = browser.get("/sign-in").text
        assert browser.post("/sign-in", data={"key": key["key"], "csrf_token": token(page)}).status_code == 303
        return browser

    return enter


@pytest.fixture
def viewer(visitor):
    """A browser that is signed in with a read-only key."""
    return visitor("viewer")


_answering = set()
"""The threads in which `address` answers a request."""


@pytest.fixture(scope="module")
def address(app):
    """The address of an API that is served over HTTP."""

    def answer(environ, start_response):
        _answering.add(threading.get_ident())
        try:
            return app(environ, start_response)
        finally:
            _answering.remove(threading.get_ident())

    server = make_server("127.0.0.1", 0, answer, threaded=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def url(address, database):
    """The same address, with an empty database."""
    yield address
    poll(lambda: not _answering)  # the request of a closed tab would meet the next test


@pytest.fixture
def punctual(url):
    """Return a function that calls the command line. Its output must never contain the key."""

    def call(*words, code=0, stdin=None, **env):
        settings_env = {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "PUNCTUAL_KEY_FILE": None} | env
        result = CliRunner().invoke(command_line, words, input=stdin, env=settings_env)
        assert result.exit_code == code, result.output
        assert KEY not in result.output
        return result

    return call


@pytest.fixture
def ask(punctual):
    """Return a function that calls the command line and parses its JSON output."""

    def call(*words, **options):
        return json.loads(punctual(*words, "--json", **options).stdout)

    return call


@pytest.fixture
def recorded_sleeps(monkeypatch):
    """The durations for which this thread would have slept. It does not sleep, but other threads do."""
    durations, sleep = [], time.sleep

    def record_sleep(seconds):
        is_main_thread = threading.current_thread() is threading.main_thread()
        durations.append(seconds) if is_main_thread else sleep(seconds)

    monkeypatch.setattr(time, "sleep", record_sleep)
    return durations


@pytest.fixture
def no_database(database, monkeypatch):
    """Make PostgreSQL unavailable."""
    url = make_url(database).set(host="127.0.0.1", port=DEAD_PORT, query={})
    yield from _make_unavailable(monkeypatch, "DATABASE_URL", url.render_as_string(hide_password=False))


@pytest.fixture
def no_redis(database, monkeypatch):
    """Make Redis unavailable."""
    yield from _make_unavailable(monkeypatch, "REDIS_URL", f"redis://127.0.0.1:{DEAD_PORT}/0")


@pytest.fixture
def no_broker(database, monkeypatch):
    """Make the broker unavailable."""
    from app.broker import celery_app  # noqa: PLC0415

    for way in ("broker_read_url", "broker_write_url"):
        monkeypatch.setattr(celery_app.celery_app.conf, way, f"amqp://127.0.0.1:{DEAD_PORT}//")


def _make_unavailable(monkeypatch, name, url):
    _clear_caches()
    monkeypatch.setenv(name, url)
    yield
    monkeypatch.undo()
    _clear_caches()


def _clear_caches():
    """Read the settings and open connections again at the next use."""
    from app import db, settings  # noqa: PLC0415
    from app.dispatch import wakeup  # noqa: PLC0415
    from app.redis import clients  # noqa: PLC0415

    db.engines().dispose()
    for cached in (settings.load, db.engines, clients.client, wakeup.wakeup_sender):
        cached.cache_clear()


@pytest.fixture
def make_key(client):
    def make(role="viewer", **options):
        answer = client.post("/api/v1/keys", json={"name": f"a {role}", "role": role} | options)
        assert answer.status_code == 201, answer.json
        return answer.json

    return make


@pytest.fixture
def make_caller(app, make_key):
    """Return a function that creates a caller with a new key of a role."""
    return lambda role="viewer", **options: Caller(app, make_key(role, **options)["key"])


@pytest.fixture
def scripted():
    """Return a function that calls the command line against scripted responses, and returns its result and requests."""

    def call(answers, *words, code=0, stdin=None, base="/api/v1"):
        script = script_server.Script(answers)
        with script_server.serving(script, base) as url:
            env = {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "PUNCTUAL_KEY_FILE": None}
            result = CliRunner().invoke(command_line, words, input=stdin, env=env)
        assert result.exit_code == code, result.output
        assert KEY not in result.output
        result.script = script
        return result

    return call
