"""The commands of the README, executed literally: with a running stack, in an empty clone, and in containers."""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from pathlib import Path

import httpx
import pytest
from manual.reader import Reader
from playwright.sync_api import expect
from support.stack import KEY
from support.stores import ON_ONE_BROKER, ROOT, need, poll
from support.tabs import new_context

from app.settings import Settings
from deploy.server import supervisor
from drill import previous_release

FREQUENT = {
    "name": "frequent",
    "target": "debug.echo",
    "schedule": {"type": "interval", "every": 2},  # all slots of an outage of 200 s are caught up: see MAX_CATCHUP
    "catchup": {"policy": "all", "window": 3600},
    "overlap": "allow",
}


def block(name, *pages):
    """Return the code block below `<!-- name -->`."""
    pages = pages or ("README.md", "docs/guides/install.md", "docs/reference/celery-messages.md")
    text = "".join((ROOT / page).read_text() for page in pages)
    return re.search(rf"<!-- {name} -->\n(?:<!-- not run: [^\n]*\n)?```\w+\n(.*?)```", text, re.DOTALL)[1]


def shell(*blocks, cwd=ROOT, env=None):
    script = "\n".join(blocks)
    result = subprocess.run(["sh", "-ec", script], cwd=cwd, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def newest_run(printed):
    """Return the first run of the list that the last command of `first-task` prints."""
    return json.loads(printed[printed.rindex('{"items"') :])["items"][0]


def first_task(**options):
    """Execute `first-task`. On a busy machine its `sleep` is too short, so repeat the last command as a user would."""
    commands = block("first-task")
    printed = shell(commands, **options)
    if not has_finished(printed):
        last = commands.splitlines()[-1]
        printed = poll(lambda: has_finished(again := shell(last, **options)) and again, within=30, every=0.5)
    return printed


def has_finished(printed):
    return '"items":[]' not in printed.replace(" ", "") and newest_run(printed)["finished_at"]


def assert_finished(printed):
    run = newest_run(printed)
    assert (run["task_name"], run["state"], run["result"]["kwargs"]) == ("first", "succeeded", {"hello": "world"})


@ON_ONE_BROKER
def test_the_first_task_by_rest_finishes(stack):
    need("curl", there=shutil.which("curl"))
    env = os.environ | {"PUNCTUAL_URL": str(stack.api.base_url).rstrip("/"), "PUNCTUAL_KEY": KEY}
    # it may belong to another task, because tests share the stack
    assert newest_run(first_task(env=env))
    [run] = stack.ended(stack.api.get("/tasks/by-name/first").json())
    assert (run["state"], run["result"]["kwargs"]) == ("succeeded", {"hello": "world"})


@pytest.mark.parametrize("stack", ["rabbitmq"], indirect=True)
def test_the_readmes_celery_app_creates_a_task(stack):
    env = stack.env | {"PUNCTUAL_BROKER_URL": stack.env["BROKER_URL"]}
    program = block("first-celery").replace("timeout=10", "timeout=60")  # for busy machines
    subprocess.run([sys.executable, "-c", program], env=env, check=True)
    [run] = stack.ended(stack.api.get("/tasks", params={"q": "second"}).json()["items"][0])
    assert run["state"] == "succeeded"


@pytest.fixture
def clone():
    """An empty clone of the last commit. PostgreSQL runs as another user for root, who cannot enter pytest's folder."""
    with tempfile.TemporaryDirectory(prefix="punctual-clone-", ignore_cleanup_errors=True) as folder:
        Path(folder).chmod(0o711)
        subprocess.run(["git", "clone", "--quiet", ROOT, f"{folder}/clone"], check=True)
        yield Path(folder, "clone")


def environment():
    """Return the environment of a new user, without the settings of the tests."""
    setting_names = Settings.model_fields.keys() | {supervisor.DATA_VARIABLE}
    return {name: value for name, value in os.environ.items() if name not in setting_names}


@contextmanager
def running(command, cwd, env):
    """Run a command that does not end by itself. Yield a function that returns its output."""
    log = cwd.with_name("output")
    with log.open("wb") as output:
        started = subprocess.Popen(
            ["sh", "-c", f"exec {command}"], cwd=cwd, env=env, stdout=output, stderr=output, start_new_session=True
        )

    def output():
        assert started.poll() is None, log.read_text()
        return log.read_text()

    try:
        yield output
    finally:
        started.send_signal(signal.SIGINT)
        started.wait(120)


def follow_in_browser(page, link, section):
    """Follow the numbered steps, with the labels and values that they name."""
    steps = " ".join(re.findall(r"^\d\. .*", section, re.MULTILINE))
    new, name_label, what, target_label, when, create, outcome = re.findall(r"\*\*(.+?)\*\*", steps)
    name, target = re.findall(r"`(.+?)`", steps)
    page.goto(link)
    page.get_by_role("link", name=new).first.click()
    page.wait_for_url("**/tasks/new")
    page.get_by_label(name_label, exact=True).fill(name)
    page.get_by_text(what, exact=True).click()
    page.get_by_label(target_label, exact=True).select_option(target)
    page.get_by_role("radio", name=when, exact=True).check()
    page.get_by_role("button", name=create).click()
    expect(page.get_by_role("heading", name=name)).to_be_visible()
    expect(page.get_by_role("row").filter(has_text=outcome)).to_be_visible()


@pytest.mark.package
@pytest.mark.timeout(900)  # includes the installation
def test_the_commands_for_script_server_lead_from_an_empty_clone_to_the_first_task(clone, chromium):
    section = (ROOT / "README.md").read_text().partition("\n## Your first task\n")[2].partition("\n## ")[0]
    env = environment()
    started_at = time.monotonic()
    with running(block("server").strip(), clone, env) as output:
        poll(lambda: "admin key" in output(), within=600, every=0.2)
        seconds = time.monotonic() - started_at
        size = int(subprocess.check_output(["du", "-sm", clone / ".venv"], text=True).split()[0])
        link = re.search(r"http://\S+/sign-in\?link=\S+", output())[0]
        with new_context(chromium, viewport={"width": 1280, "height": 800}) as context:
            follow_in_browser(context.new_page(), link, section)
        with closing(Reader(clone, env)) as reader:
            reader.follow(section)
    assert reader.compared == 9
    print(f"script/server: ready after {seconds:.0f} s, .venv has {size} MB")
    assert size < 300


class Compose:
    """Runs Compose in a folder, as a separate project."""

    def __init__(self, folder):
        self.folder = folder
        self.env = environment() | {"COMPOSE_PROJECT_NAME": "punctual-drill"}

    def __call__(self, *words):
        result = subprocess.run(
            ["docker", "compose", *words], cwd=self.folder, env=self.env, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


@pytest.fixture
def compose(clone):
    command = ["sh", "-c", "docker compose ls >/dev/null 2>&1"]
    answers = subprocess.run(command, check=False).returncode == 0
    need("a Docker engine with Compose: see tests/containers/engine.sh", there=answers)
    compose = Compose(clone)
    yield compose
    compose("down", "--volumes", "--timeout=5")


def client(address, key, **options):
    """Create a client that opens a connection for each request, because servers are restarted."""
    limits = httpx.Limits(max_keepalive_connections=0)
    headers = {"Authorization": f"Bearer {key}"}
    return httpx.Client(base_url=f"{address}/api/v1", headers=headers, limits=limits, timeout=20, **options)


def assert_survives(compose, api):
    """Check that each slot has a run although all containers are killed, and later deleted."""
    task = api.post("/tasks", json=FREQUENT).raise_for_status().json()
    time.sleep(3)
    compose("kill")
    compose("up", "--detach", "--wait")
    compose("down")
    compose("up", "--detach", "--wait")
    restarted_at = datetime.now().astimezone()

    def open_slots():
        """Return the slots up to `back` without a successful run."""
        runs = api.get(f"/tasks/{task['id']}/runs", params={"limit": 200}).raise_for_status().json()["items"]
        succeeded_slots = {datetime.fromisoformat(run["scheduled_for"]) for run in runs if run["state"] == "succeeded"}
        first, last = min(succeeded_slots, default=restarted_at), max(succeeded_slots, default=restarted_at)
        seconds = int((last - first).total_seconds())
        missing = {first + timedelta(seconds=each) for each in range(0, seconds, 2)} - succeeded_slots
        return (
            ["none after the restart"]
            if last <= restarted_at
            else sorted(slot for slot in missing if slot <= restarted_at)
        )

    end = time.monotonic() + 120
    while (slots_left := open_slots()) and time.monotonic() < end:
        time.sleep(0.5)
    assert slots_left == []


@pytest.mark.compose
@pytest.mark.timeout(1800)  # it builds the images, and starts all containers three times
def test_the_commands_for_docker_compose_lead_from_an_empty_clone_to_the_first_task(compose):
    started_at = time.monotonic()
    with running(block("compose").strip(), compose.folder, compose.env) as output:
        poll(lambda: "Punctual is ready" in output(), within=1200, every=0.5)
        print(f"docker compose up: ready after {time.monotonic() - started_at:.0f} s")
        assert_finished(shell(block("compose-key"), block("first-task"), cwd=compose.folder, env=compose.env))
        (compose.folder / "second.py").write_text(block("first-celery"))
        assert "'name': 'second'" in shell(block("compose-celery"), cwd=compose.folder, env=compose.env)
        size = subprocess.check_output(["docker", "image", "inspect", "punctual", "--format={{.Size}}"], text=True)
        print(f"the image has {int(size) / 1e6:.0f} MB")
    compose("up", "--detach", "--wait")
    key = compose("exec", "-T", "web", "cat", "/secrets/admin_key").strip()

    with client("http://localhost:8000", key) as api:
        assert_survives(compose, api)


@pytest.mark.compose
@pytest.mark.timeout(1800)  # it builds the images, and starts all containers three times
def test_the_compose_file_for_production_works_through_its_gateway(compose):
    shell(block("env", "docs/guides/operating/production.md"), cwd=compose.folder)
    started_at = time.monotonic()
    compose("up", "--detach", "--wait")
    print(f"production: ready after {time.monotonic() - started_at:.0f} s")
    key = re.search(r"^PUNCTUAL_ADMIN_KEY=(.+)$", (compose.folder / ".env").read_text(), re.MULTILINE)[1]
    certificate = compose("exec", "-T", "gateway", "cat", "/tls/fullchain.pem")
    context = ssl.create_default_context(cadata=certificate)

    page = httpx.get("http://localhost:8080/sign-in", follow_redirects=True, verify=context)
    assert (page.status_code, str(page.url)) == (httpx.codes.OK, "https://localhost:8443/sign-in")
    with client("https://localhost:8443", key, verify=context) as api:
        poll(lambda: any(each["name"] == "debug.echo" for each in api.get("/targets").json()["items"]), within=60)
        assert_survives(compose, api)


@pytest.mark.compose
@pytest.mark.timeout(1800)  # it builds the images of two releases
def test_production_compose_upgrades_from_the_previous_release_by_the_guide(compose):
    options = {"cwd": compose.folder, "env": compose.env}
    shell(
        f"git checkout --quiet {previous_release.previous()}",
        block("env", "docs/guides/operating/production.md"),
        **options,
    )
    compose("build")
    compose("up", "--detach", "--wait")
    key = re.search(r"^PUNCTUAL_ADMIN_KEY=(.+)$", (compose.folder / ".env").read_text(), re.MULTILINE)[1]
    context = ssl.create_default_context(cadata=compose("exec", "-T", "gateway", "cat", "/tls/fullchain.pem"))
    services = ("web1", "web2", "beat", "worker")
    old = compose("ps", "--quiet", *services).split()
    with client("https://localhost:8443", key, verify=context) as api:
        every = {"schedule": {"type": "interval", "every": 5}}
        task = api.post("/tasks", json=FREQUENT | every).raise_for_status().json()
        shell("git checkout --quiet -", block("compose-upgrade", "docs/upgrading.md"), **options)
        time.sleep(20)
        runs = api.get(f"/tasks/{task['id']}/runs", params={"limit": 200}).raise_for_status().json()["items"][2:]
    assert set(compose("ps", "--quiet", *services).split()).isdisjoint(old)
    assert compose("ps", "--format={{.Health}}", *services).split() == ["healthy"] * len(old)
    assert {(run["state"], run["attempt"]) for run in runs} == {("succeeded", 1)}
    slots = [datetime.fromisoformat(run["scheduled_for"]) for run in runs]
    assert slots[0] - slots[-1] == timedelta(seconds=5 * (len(slots) - 1))
    worst = max(datetime.fromisoformat(run["started_at"]) - slot for run, slot in zip(runs, slots, strict=True))
    print(f"upgrade: {len(runs)} runs, worst delay {worst.total_seconds():.1f} s")
    assert worst <= timedelta(seconds=10)


HELD_JOB = """
import pathlib, time, celery

@celery.shared_task(name="held")
def held():
    while not pathlib.Path("/tmp/finish").exists():
        time.sleep(0.2)
    return "{release}"
"""


@pytest.mark.compose
@pytest.mark.timeout(1800)  # it builds the image three times
def test_the_deploy_with_compose_interrupts_no_run_and_survives_a_broken_release(compose):
    deploy, undo, replace_others = (
        block(f"compose-deploy{step}", "docs/guides/operating/deploy.md") for step in ("", "-undo", "-others")
    )
    options = {"cwd": compose.folder, "env": compose.env}
    module = compose.folder / "workers/held_job.py"  # a folder that the image contains
    override = "services: {worker: {environment: {PUNCTUAL_TASK_MODULES: workers.held_job}}}"
    (compose.folder / "docker-compose.override.yml").write_text(override)
    module.write_text(HELD_JOB.format(release="old"))
    compose("up", "--build", "--detach", "--wait")
    servers = compose("ps", "--quiet", "postgres", "redis", "rabbitmq")
    old_worker = compose("ps", "--quiet", "worker").strip()
    key = compose("exec", "-T", "web", "cat", "/secrets/admin_key").strip()

    with client("http://localhost:8000", key) as api, ThreadPoolExecutor() as pool:

        def wait_for(task, state):
            address = f"/tasks/{task['id']}/runs?state={state}"
            return poll(lambda: api.get(address).json()["items"], within=120, every=1)[0]

        def start_job():
            task = api.post("/tasks", json={"target": "held", "schedule": {"type": "now"}, "timeout": 1500})
            wait_for(task.raise_for_status().json(), "running")
            return task.json()

        def finish_jobs(worker):
            shell(f"docker exec {worker} touch /tmp/finish", **options)

        first = start_job()
        module.write_text("import missing_library")
        shell(deploy, undo, **options)
        assert compose("ps", "--all", "--quiet", "worker").strip() == old_worker
        assert "draining" not in compose("logs", "worker")

        module.write_text(HELD_JOB.format(release="new"))
        deploying = pool.submit(shell, deploy, replace_others, **options)
        try:
            poll(lambda: deploying.done() or "draining" in compose("logs", "worker"), within=600, every=2)
            second = start_job()
        finally:
            finish_jobs(old_worker)
        deploying.result()
        finish_jobs(compose("ps", "--quiet", "worker").strip())
        poll(
            lambda: subprocess.call(["curl", "-fso/dev/null", "http://localhost:8000/healthz"]) == 0,
            within=120,
            every=1,
        )
        runs = [wait_for(task, "succeeded") for task in (first, second)]
    assert [(run["result"], run["attempt"]) for run in runs] == [("old", 1), ("new", 1)]
    assert compose("ps", "--quiet", "postgres", "redis", "rabbitmq") == servers
