"""`punctual reload` on a real server: runs and requests go on, and a failed reload changes nothing."""

import os
import pty
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from uuid import uuid4

import httpx
import psutil
import pytest
from support import refusals, terminals
from support.capped_users import capped_user
from support.ports import free_port
from support.stores import ROOT, new_database, poll

from deploy import launcher
from deploy.server.backups import backup
from deploy.server.folder import settings_file
from deploy.server.stores import embedded_postgres, embedded_stores
from deploy.server.supervisor import leftovers
from punctual import Client
from punctual.errors import Rejected

pytestmark = pytest.mark.timeout(900)

KEY = "an-administrators-key-for-this-test"
WITHIN = 90
YEARLY = {"type": "cron", "expression": "0 0 29 2 *"}

JOBS = """
import os, pathlib, time
from celery import shared_task

VERSION = {version!r}

@shared_task(name="version")
def version():
    return VERSION

@shared_task(name="hold")
def hold(name):
    with open(name, "a") as file:
        file.write("start\\n")
    while not pathlib.Path(name + ".go").exists():
        time.sleep(0.1)
    return VERSION
"""


class Server:
    """A data folder and a project with the module `jobs`."""

    def __init__(self, data, folder):
        self.data, self.folder = data, folder
        self.env = {name: os.environ[name] for name in ("PATH", "HOME", "PUNCTUAL_PROGRAMS") if name in os.environ}
        self.url = f"http://127.0.0.1:{free_port()}"
        self.api = Client(self.url, KEY)
        self.set(PORT=self.url.rpartition(":")[2], PUNCTUAL_ADMIN_KEY=KEY, PUNCTUAL_TASK_MODULES="jobs")
        self.set(PUNCTUAL_RATE_LIMIT_PER_KEY="0", PUNCTUAL_RATE_LIMIT_PER_ADDRESS="0")
        self.write("first")

    def set(self, **settings):
        settings_file.update(self.data, settings)

    def write(self, version, end=""):
        (self.folder / "jobs.py").write_text(JOBS.format(version=version) + end)

    @contextmanager
    def started(self, *options):
        with (
            (self.folder / "output").open("w") as file,
            self.spawn("server", "--service", *options, to=file) as process,
        ):
            self.process = process
            try:
                poll(lambda: "is ready" in self.output() or process.poll() is not None, within=WITHIN)
                assert process.poll() is None, self.output()
                yield self
            finally:
                process.kill()

    def output(self):
        return (self.folder / "output").read_text()

    def spawn(self, command, *options, to=subprocess.PIPE, stdin=subprocess.DEVNULL):
        argv = [*launcher.argv(command), "--data", self.data, *options]
        return subprocess.Popen(
            argv, cwd=self.folder, env=self.env, stdin=stdin, stdout=to, stderr=subprocess.STDOUT, text=True
        )

    def call(self, command, *options):
        with self.spawn(command, *options) as process:
            output = process.communicate()[0]
        return process.returncode, output

    def reload_on_terminal(self, answer):
        keyboard, stdin = pty.openpty()
        os.write(keyboard, answer)
        with terminals.opened(80) as (terminal, text), self.spawn("reload", to=terminal, stdin=stdin) as process:
            process.wait()
        os.close(keyboard)
        os.close(stdin)
        return process.returncode, text.result()

    def reload(self):
        code, output = self.call("reload")
        assert code == 0, output
        return output

    def create(self, target, **fields):
        return self.api.post("/tasks", {"target": target, "schedule": {"type": "now"}} | fields)

    def hold(self, name):
        task = self.create("hold", name=name, args=[name])
        poll((self.folder / name).exists, within=WITHIN)
        return task

    def release(self, name):
        (self.folder / f"{name}.go").touch()

    def ended(self, task):
        def find():
            return [run for run in self.api.get(f"/tasks/{task['id']}/runs")["items"] if run["finished_at"]]

        return self.api.get(f"/runs/{poll(find, within=WITHIN)[0]['id']}")

    def version(self):
        return self.ended(self.create("version"))["result"]

    def workers(self):
        return {each["name"]: each["draining"] for each in self.api.get("/cluster")["workers"] if each["present"]}

    def children(self):
        return {child.pid for child in psutil.Process(self.process.pid).children()}

    def remaining(self):
        return [each for each in psutil.process_iter() if leftovers._belongs_to(each, self.data)]


@contextmanager
def new_server(folder):
    with embedded_stores.temporary_folder() as data:
        server = Server(data, folder)
        with server.api:
            yield server
        leftovers.stop_leftovers(data)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with new_server(tmp_path_factory.mktemp("project")) as server:
        server.set(PYTHONPATH=str(server.folder / "current"))
        with server.started():
            # Other tests keep the disk busy, and a process whose commit waits for 5 s counts as gone.
            with backup.connection(embedded_postgres.database_url(server.data)) as connection:
                connection.execute("ALTER SYSTEM SET fsync = off")
                connection.execute("SELECT pg_reload_conf()")
            yield server


@pytest.fixture
def stopped(tmp_path):
    with new_server(tmp_path) as server:
        yield server


@contextmanager
def requests_all_the_time(url):
    """Yield the outcomes of requests, on a kept connection and on new ones."""
    outcomes, stopping = [], threading.Event()

    def ask(headers):
        with httpx.Client(headers={"Authorization": f"Bearer {KEY}"} | headers, timeout=WITHIN) as client:
            while not stopping.wait(0.02):
                try:
                    outcomes.append(client.get(f"{url}/healthz").status_code)
                except httpx.TransportError as exc:
                    outcomes.append(repr(exc))

    threads = [threading.Thread(target=ask, args=(headers,)) for headers in ({}, {"Connection": "close"})]
    for thread in threads:
        thread.start()
    try:
        yield outcomes
    finally:
        stopping.set()
        for thread in threads:
            thread.join()


@contextmanager
def obstacles_all_the_time(server):
    """Yield the messages of all obstacles that the system or a task shows meanwhile."""
    messages, stopping = set(), threading.Event()

    def ask():
        while not stopping.wait(0.5):
            parts = [server.api.get("/cluster"), *(task["health"] for task in server.api.get("/tasks")["items"])]
            messages.update(each["message"] for part in parts for each in part["obstacles"])

    poll(lambda: not server.api.get("/cluster")["obstacles"], within=WITHIN)
    with ThreadPoolExecutor(1) as threads:
        asking = threads.submit(ask)
        try:
            yield messages
        finally:
            stopping.set()
        asking.result()


def test_a_run_finishes_once_with_its_code_while_reloads_fail_no_request_and_leave_no_process(shared):
    count = len(shared.children())
    payroll = shared.hold("payroll")
    [old] = shared.workers()
    yearly = shared.create("version", schedule=YEARLY)
    with requests_all_the_time(shared.url) as outcomes, obstacles_all_the_time(shared) as obstacles:
        shared.write("second")
        assert "the code on disk is newer than the running one" in shared.call("doctor")[1]
        assert 'still finishes 1 run: "payroll"' in shared.reload()
        assert shared.version() == "second"
        shared.write("the third")
        with shared.spawn("reload") as other:
            shared.reload()
            assert other.wait(WITHIN) == 0
        assert shared.version() == "the third"
        poll(lambda: len(shared.children()) == count + 1, within=WITHIN)
    assert set(outcomes) == {httpx.codes.OK}
    assert not obstacles
    shared.api.delete(f"/tasks/{yearly['id']}")
    assert [name for name, is_draining in shared.workers().items() if is_draining] == [old]
    assert "newer" not in shared.call("doctor")[1]
    shared.release("payroll")
    run = shared.ended(payroll)
    assert (run["state"], run["attempt"], run["result"]) == ("succeeded", 1, "first")
    assert (shared.folder / "payroll").read_text() == "start\n"
    poll(lambda: len(shared.children()) == count, within=WITHIN)


def test_the_line_of_a_refusal_allows_a_private_address_in_a_service_with_its_own_data_folder(shared):
    call = {"url": f"{shared.url}/healthz"}
    with pytest.raises(Rejected) as refusal:
        shared.create("http.request", kwargs=call)
    refusals.paste(str(refusal.value), shared.env)

    def create():
        with suppress(Rejected):  # the old web process may answer a last request
            return shared.create("http.request", kwargs=call)

    assert shared.ended(poll(create, within=WITHIN))["state"] == "succeeded"
    poll(lambda: len(shared.api.get("/cluster")["beats"]) == len(shared.workers()) == 1, within=WITHIN)


def test_a_reload_applies_settings_and_their_removal(shared):
    shared.set(PUNCTUAL_SHELL="on", PUNCTUAL_SECRETS="TOKEN@shell", PUNCTUAL_SECRET_TOKEN="a-secret-value")
    shared.set(PUNCTUAL_CHANNEL_OPS="json://127.0.0.1:1/", PUNCTUAL_TASK_MODULES=None)
    assert "settings have changed" in shared.call("doctor")[1]
    yearly = shared.create("version", name="yearly", schedule=YEARLY)
    assert 'warning: 1 task would break: "yearly". No worker offers version in queue default.' in shared.reload()
    script = {"argv": ["sh", "-c", 'test "${#TOKEN}" = 14'], "env": {"TOKEN": "{{secret.TOKEN}}"}}
    # first, because the old web process may answer a last request, and lacks the secret
    poll(lambda: len(shared.api.get("/cluster")["beats"]) == 1, within=WITHIN)
    assert shared.ended(shared.create("shell.run", kwargs=script))["state"] == "succeeded"
    command = shared.create("shell.run", name="sync", kwargs=script, schedule=YEARLY, notify={"channels": ["ops"]})
    shared.set(PUNCTUAL_SECRETS=None, PUNCTUAL_SECRET_TOKEN=None)
    code, output = shared.call("reload", "--check")
    assert code == 1
    assert re.search(r'1 task would break: "sync". .*TOKEN', output)
    for task in (yearly, command):
        shared.api.delete(f"/tasks/{task['id']}")
    shared.set(PUNCTUAL_TASK_MODULES="jobs")
    shared.reload()


def test_a_check_changes_nothing_and_a_terminal_asks_before_tasks_break(shared):
    task = shared.create("hold", name="wages", kwargs={"name": "a-private-value"}, schedule=YEARLY)
    before = shared.version()
    shared.write("harmless")
    code, output = shared.call("reload", "--check")
    assert (code, output.splitlines()[1:]) == (0, ["A reload would break no task. Nothing was changed."])

    (shared.folder / "jobs.py").write_text(JOBS.format(version="renamed").replace("hold(name)", "hold(title)"))
    warning = 'warning: 1 task would break: "wages". The arguments do not fit: hold has no argument name'
    code, output = shared.reload_on_terminal(b"\n")
    assert code == 1
    assert output.index(warning) < output.index("Reload anyway? [y/N]")
    assert shared.version() == before

    code, output = shared.reload_on_terminal(b"y\n")
    assert (code, output.count(warning)) == (0, 1)
    assert shared.version() == "renamed"
    assert "a-private-value" not in shared.output()
    shared.api.delete(f"/tasks/{task['id']}")
    shared.write("restored")


PAYROLL = """
import jobs
from celery import shared_task

@shared_task(name="pay")
def pay():
    jobs.hold("pay")
    import mailer
    return mailer.RELEASE
"""


INSTALLED_COMMAND = f"""#!{sys.executable}
import sys
sys.path.append({str(ROOT)!r})
from punctual.cli.__main__ import main
sys.exit(main())
"""

SHOP = """
import punctual
from celery import shared_task

from shop import NAME

@punctual.schedule("0 0 29 2 *")
@shared_task(name=NAME)
def job():
    return NAME
"""


def test_the_guide_applies_the_schedules_of_the_new_release_in_the_servers_folder(shared):
    guide = (ROOT / "docs/guides/operating/deploy.md").read_text()
    [switch] = re.findall(r"^\$ (ln -sfn .*)", guide, re.MULTILINE)
    [(apply, printed)] = re.findall(r"^\$ (.*punctual apply .*)\n(.*)", guide, re.MULTILINE)
    package = shared.folder / "releases/v42/shop"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("NAME = 'shop.new'")
    (package / "tasks.py").write_text(SHOP)
    programs = shared.folder / "bin"
    programs.mkdir()
    (programs / "punctual").write_text(INSTALLED_COMMAND)
    (programs / "punctual").chmod(0o755)
    (shared.folder / ".data").symlink_to(shared.data)
    env = shared.env | {"PATH": f"{programs}:{os.environ['PATH']}"}
    assert (shared.data / "client.env").exists(), "the command would call port 8000"

    def type_(command):
        done = subprocess.run(
            ["sh", "-c", command], cwd=shared.folder, env=env, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    try:
        type_(switch)
        shared.set(PUNCTUAL_TASK_MODULES="jobs,shop.tasks")
        shared.reload()
        assert printed in type_(apply)
        assert shared.api.wait_for_run(shared.api.run_task("shop.new")["id"])["result"] == "shop.new"
        shared.api.delete_task("shop.new")
    finally:
        shared.set(PUNCTUAL_TASK_MODULES="jobs")
        (shared.folder / ".data").unlink()


def test_a_switched_link_reaches_neither_a_running_job_nor_a_restarted_worker_and_doctor_notices_a_rollback(shared):
    def switch(release):
        (shared.folder / "current").unlink(missing_ok=True)
        (shared.folder / "current").symlink_to(release)

    for release in ("first", "second"):
        (shared.folder / release).mkdir()
        (shared.folder / release / "payroll.py").write_text(PAYROLL)
        (shared.folder / release / "mailer.py").write_text(f"RELEASE = {release!r}")
    switch("first")
    shared.set(PUNCTUAL_TASK_MODULES="jobs,payroll")
    shared.reload()
    running = shared.create("pay")
    poll((shared.folder / "pay").exists, within=WITHIN)
    switch("second")
    shared.reload()
    shared.release("pay")
    assert shared.ended(running)["result"] == "first"

    switch("first")
    assert f"differs from the running one: {shared.folder}/first/payroll.py" in shared.call("doctor")[1]
    poll(lambda: len(shared.workers()) == 1, within=WITHIN)
    [old] = shared.workers()
    for child in psutil.Process(shared.process.pid).children():
        with suppress(psutil.NoSuchProcess):  # a replaced process is ending
            if any(file.path.endswith("worker.1.log") for file in child.open_files()):
                child.terminate()
    poll(lambda: old not in shared.workers(), within=WITHIN)
    assert shared.ended(shared.create("pay"))["result"] == "second"
    shared.set(PUNCTUAL_TASK_MODULES="jobs")


FAILS_IN_WORKER = 'import sys\nif "worker" in sys.argv:\n    os._exit(3)\n'


@pytest.mark.parametrize(
    ("end", "settings", "cause"),
    [
        ("def (", {}, "jobs cannot be imported: SyntaxError: invalid syntax (jobs.py, line 18)"),
        ("import missing_package", {}, "No module named 'missing_package' (jobs.py, line 18)"),
        ("", {"PUNCTUAL_NONSENSE": "1"}, "PUNCTUAL_NONSENSE: unknown setting"),
        ("", {"PUNCTUAL_BUCKETS": "4"}, "PUNCTUAL_BUCKETS: only a restart can change this"),
        ("", {"PUNCTUAL_OIDC_ISSUER": "https://id.example.com"}, "web.1 ended before it was ready"),
        (FAILS_IN_WORKER, {}, "worker.1 ended before it was ready"),
    ],
    ids=["syntax", "import", "unknown setting", "needs a restart", "web fails", "worker fails"],
)
def test_a_failed_reload_names_the_cause_and_changes_nothing(shared, end, settings, cause):
    poll(lambda: len(shared.workers()) == 1, within=WITHIN)
    before = shared.workers(), shared.version()
    shared.write("never used", end)
    shared.set(**settings)
    try:
        code, output = shared.call("reload")
    finally:
        shared.set(**dict.fromkeys(settings))
    assert code == 1
    assert cause in output
    assert output.endswith("The server runs as before.\n")
    assert (shared.workers(), shared.version()) == before
    poll(lambda: len(shared.api.get("/cluster")["beats"]) == 1, within=WITHIN)
    assert "Traceback" not in shared.output()


def test_an_unexpected_error_in_a_reload_does_not_stop_the_server(shared):
    file = shared.data / "secret_key"
    before = file.read_bytes()
    file.write_bytes(b"\xff")
    try:
        code, output = shared.call("reload")
    finally:
        file.write_bytes(before)
    assert (code, output.endswith("The server runs as before.\n")) == (1, True)
    assert shared.version()


def test_a_package_app_gets_a_warning_and_works_in_its_own_python(shared):
    shared.write("beside an app")
    (shared.folder / "app").mkdir()
    (shared.folder / "app/__init__.py").write_text("import flask\napp = flask.Flask(__name__)")
    (shared.folder / "app/models.py").write_text("def count_open():\n    return 7")
    shared.set(PUNCTUAL_SHELL="on")
    output = shared.reload()
    assert f"warning: {shared.folder}/app is hidden by Punctual's own package app" in output
    assert "`punctual projects set`" in output

    kwargs = {"argv": [sys.executable], "call": {"function": "app.models:count_open"}}
    assert shared.ended(shared.create("shell.run", kwargs=kwargs))["result"] == 7
    shutil.rmtree(shared.folder / "app")


def test_a_reload_warns_of_a_replaced_library_and_points_from_a_missing_one_to_projects(stopped):
    libraries = stopped.folder / "libraries"
    libraries.mkdir()
    stopped.env["PYTHONPATH"] = str(libraries)
    with stopped.started() as server:
        assert "unsupported" not in server.reload()
        (libraries / "pycurl-7.0.dist-info").mkdir()
        (libraries / "pycurl-7.0.dist-info/METADATA").write_text("Name: pycurl\nVersion: 7.0\n")
        assert "warning: unsupported libraries: pycurl is 7.0, but must be >=" in server.reload()

        server.write("second", "import a_missing_library")
        code, output = server.call("reload")
        assert (code, "`punctual projects set`" in output) == (1, True)


def test_a_kill_during_a_reload_leaves_no_process_and_a_stop_requeues_the_runs_of_an_old_worker(stopped):
    stopped.set(PUNCTUAL_SHUTDOWN_GRACE="1")
    with stopped.started() as server:
        payroll = server.hold("payroll")
        count = len(server.children())
        with server.spawn("reload") as reload:
            poll(lambda: "starting new processes" in server.output() and len(server.children()) > count, within=WITHIN)
            server.process.kill()
            assert "the server has stopped" in reload.communicate()[0]
        poll(lambda: not any(map(leftovers.is_alive, server.remaining())), within=WITHIN)
    assert stopped.call("reload")[1].startswith("punctual: no server runs on")
    with stopped.started() as server:
        poll(lambda: (server.folder / "payroll").read_text() == "start\n" * 2, within=WITHIN)
        server.reload()
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(WITHIN) == 0
        assert "an interrupted run starts again from its beginning" in server.output()
        assert not any(map(leftovers.is_alive, server.remaining()))
    stopped.release("payroll")
    with stopped.started() as server:
        assert [each["outcome"] for each in server.ended(payroll)["attempts"]][1:] == ["requeued", "succeeded"]


def test_the_service_runs_without_a_broken_module_until_watch_reloads_its_correction(stopped):
    def incidents():
        return [each for each in stopped.api.get("/incidents")["items"] if each["task_name"] == "punctual.module.jobs"]

    stopped.write("broken", "import missing_package")
    (stopped.folder / "crashes.py").write_text("import os\nos._exit(3)")
    stopped.env["PUNCTUAL_TASK_MODULES"] = "crashes,jobs"
    stopped.set(PUNCTUAL_TASK_MODULES=None)
    with stopped.started("--watch") as server:
        assert "warning: jobs cannot be imported" in server.output()
        assert server.ended(server.create("debug.echo"))["state"] == "succeeded"
        assert "version" not in {target["name"] for target in server.api.get("/targets")["items"]}
        [incident] = poll(incidents, within=WITHIN)
        assert "No module named 'missing_package' (jobs.py, line 18)" in incident["note"]
        assert "punctual.module.crashes" in {each["task_name"] for each in server.api.get("/incidents")["items"]}
        del server.env["PUNCTUAL_TASK_MODULES"]  # doctor must find it in the server's environment
        assert "jobs cannot be imported" in server.call("doctor")[1]
        (server.folder / "crashes.py").write_text("")
        server.write("corrected")
        poll(lambda: "Reloaded" in server.output(), within=WITHIN)
        assert server.version() == "corrected"
        poll(lambda: all(each["closed_at"] for each in incidents()), within=WITHIN)
        server.process.terminate()
        assert server.process.wait(WITHIN) == 0


PROJECT_VALUES = {
    "DATABASE_URL": "sqlite:///shop.db",
    "REDIS_URL": "redis://127.0.0.1:1/5",
    "BROKER_URL": "redis://127.0.0.1:1/6",
    "CELERY_BROKER_URL": "redis://127.0.0.1:1/7",
    "SECRET_KEY": "short",
    "LOG_FORMAT": "%(message)s",
    "FLOWER_PORT": "1",
    "FLOWER_BASIC_AUTH": "shop:shop",
    "PROMETHEUS_MULTIPROC_DIR": "missing-folder",
    "PGHOSTADDR": "127.0.0.1",
    "PGSSLMODE": "verify-full",
}

PROJECT = """
import dotenv, subprocess

NAMES = dotenv.dotenv_values(".env").keys()
assert not NAMES & os.environ.keys(), sorted(NAMES & os.environ.keys())
dotenv.load_dotenv(".env", override=True)

def variables():
    return subprocess.check_output(["printenv", *NAMES], text=True).splitlines()

shared_task(name="in_pool")(variables)
shared_task(name="in_thread", threaded=True)(variables)

@shared_task(name="pid")
def pid():
    return os.getpid()

@shared_task(name="parent")
def parent():
    return os.getppid()

@shared_task(name="on_loop")
async def on_loop():
    return variables()
"""


def test_a_project_and_the_server_each_keep_their_own_variables_also_in_recycled_processes(stopped):
    (stopped.folder / ".env").write_text("".join(f"{name}={value}\n" for name, value in PROJECT_VALUES.items()))
    stopped.write("first", PROJECT)
    with stopped.started() as server:
        assert "cannot be imported" not in server.output()
        assert "cannot be imported" not in server.call("doctor")[1]
        server.set(PUNCTUAL_WORKER_MAX_TASKS_PER_CHILD="1")
        server.reload()
        assert len({server.ended(server.create("pid"))["result"] for _ in range(3)}) == 3
        for target in ("in_pool", "in_thread", "on_loop"):
            assert server.ended(server.create(target))["result"] == list(PROJECT_VALUES.values())


@pytest.mark.slow
def test_a_worker_that_restarts_after_sighup_ignores_the_projects_variables(stopped):
    (stopped.folder / ".env").write_text("".join(f"{name}={value}\n" for name, value in PROJECT_VALUES.items()))
    stopped.write("first", PROJECT)
    lines = [f"{name}: {shlex.join(launcher.argv(name))}" for name in ("release", "web", "beat")]
    lines.append("worker: celery -A workers.main:celery_app worker")
    (stopped.folder / "Procfile").write_text("\n".join(lines))
    stopped.set(PYTHONPATH=str(ROOT))
    with stopped.started("--procfile", "Procfile") as server:
        pid = server.ended(server.create("parent"))["result"]
        names = server.workers().keys()
        os.kill(pid, signal.SIGHUP)
        poll(lambda: server.workers().keys() - names, within=WITHIN)
        assert server.ended(server.create("parent"))["result"] == pid  # the supervisor did not have to step in


def test_a_start_and_a_reload_name_the_connection_limit_that_stops_them(tmp_path, template):
    with (
        new_database(f"punctual_test_{uuid4().hex}", template) as url,
        capped_user(url, 3) as user,
        new_server(tmp_path) as server,
        ThreadPoolExecutor(1) as other_thread,
    ):

        def raise_limit():
            poll(lambda: "connection limit is reached" in server.output(), within=WITHIN)
            user.set_limit(40)

        server.set(DATABASE_URL=user.url)
        (tmp_path / "output").touch()
        raised = other_thread.submit(raise_limit)
        with server.started():
            raised.result()
            assert server.version() == "first"
            user.set_limit(1)  # open connections stay
            server.write("second")
            code, output = server.call("reload")
            assert code == 1
            assert "connection limit is reached" in output
            assert "restart the server" in output
            user.set_limit(40)
            assert server.version() == "first"


PROJECT_JOBS = """
import os, pathlib

def nightly(region, days=1):
    pathlib.Path("called").touch()
    for number in range(30_000):
        print("order", number, os.environ["DB_PASSWORD"])
    return os.path.basename(os.getcwd())
"""


def test_a_project_runs_with_commands_off_and_a_check_finds_the_deploy_that_breaks_it(shared):
    def cli(*arguments, cwd=shared.folder):
        argv = [sys.executable, "-P", "-m", "punctual.cli", "projects", *arguments, "--data", shared.data]
        env = shared.env | {"PWD": str(cwd), "PYTHONPATH": str(ROOT)}
        done = subprocess.run(argv, cwd=cwd, env=env, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def deploy(release, code):
        (shared.folder / release).mkdir()
        (shared.folder / release / "shop_jobs.py").write_text(code)
        (shared.folder / release / ".env").write_text("DB_PASSWORD=k8Hq2LmZ0pXw7Rt5")
        link.unlink(missing_ok=True)
        link.symlink_to(release)

    link = shared.folder / "shop"
    deploy("one", PROJECT_JOBS)
    shared.set(PUNCTUAL_SHELL=None)
    options = ("set", "shop", "--env-file", ".env", "--allow", "shop_jobs:*")
    code, output = cli(*options, cwd=link)
    assert (code, "Cannot start .venv/bin/python" in output, "Nothing was changed" in output) == (1, True, True)
    code, output = cli(*options, "--allow", "shop_job:*", "--python", sys.executable, cwd=link)
    assert (code, "warning: Cannot find the module shop_job." in output) == (0, True), output
    assert str(link) in cli()[1]

    run = shared.ended(shared.create("shop/shop_jobs:nightly", kwargs={"region": "eu"}))
    assert run["result"] == "one"
    assert list(shared.api.output(run["id"])) == [f"order {number} ***" for number in range(30_000)]

    call = {"argv": [sys.executable], "cwd": str(link), "call": {"function": "shop_jobs:nightly", "args": ["eu"]}}
    shared.set(PUNCTUAL_SHELL="on")
    shared.reload()
    tasks = [
        shared.create("shop/shop_jobs:nightly", name="by-project", kwargs={"region": "eu"}, schedule=YEARLY),
        shared.create("shell.run", name="by-call", kwargs=call, schedule=YEARLY),
        shared.create("shop/shop_jobs:gone", name="elsewhere", queue="other", schedule=YEARLY),
    ]
    deploy("two", PROJECT_JOBS)
    assert shared.call("reload", "--check")[0] == 0
    deploy("three", PROJECT_JOBS.replace("region, days=1", "region, days"))
    code, output = shared.call("reload", "--check")
    assert code == 1
    assert re.search(r"2 tasks would break: .*shop_jobs:nightly: missing a required argument: 'days'", output)
    deploy("four", "raise KeyError('k8Hq2LmZ0pXw7Rt5')")
    output = shared.call("reload", "--check")[1]
    assert """"by-project". shop_jobs:nightly cannot be imported: KeyError: '***\'""" in output
    assert "elsewhere" not in output
    assert [path.parent.name for path in shared.folder.glob("*/called")] == ["one"]

    for task in tasks:
        shared.api.delete(f"/tasks/{task['id']}")
    shared.set(PUNCTUAL_SHELL=None)
    output = cli("set", "shop", "--allow", "shop_jobs:*", "--python", sys.executable, cwd=link)[1]
    assert "warning: shop no longer has --allow 'shop_job:*' --env-file .env." in output
    assert cli("unset", "shop")[0] == 0
