"""The main job and a connected app on the newest Python of conda-forge."""

import os
import subprocess
from contextlib import closing

import pytest
from support import engines, installations, loopback
from support.stack import at
from support.stores import BROKER, ROOT, fetched, poll

from drill import programs

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(900)]

OWN_TASKS = """
import lazy_types, pathlib, sys
from celery import shared_task

lazy_types.define("own")

@shared_task(name="own.version")
def version(path: Undefined):
    pathlib.Path(path).write_text(sys.base_prefix)
"""

APP = """
import os, lazy_types, punctual.celery
from celery import Celery

app = Celery("lazy", broker=os.environ["BROKER_URL"])
app.conf.update(task_default_queue="lazy", control_exchange="lazy")
app.conf.beat_schedule = {"synced": {"task": "lazy.plain", "kwargs": {"amount": 1, "parts": []}, "schedule": 1}}
punctual.celery.connect(app)
lazy_types.define("lazy")
"""

FUNCTIONS = ("plain", "awaited", "wrapped")


class NewInterpreters(engines.Machine):
    """Starts each command from PATH, because a fork would have the Python of the tests."""

    def procfile(self, name, command, options, env):
        return self.python(name, engines.procfile_argv(command, options), env)


@pytest.fixture(scope="module")
def python():
    return fetched(programs.newest_python)


@pytest.fixture(scope="module")
def folder(python, tmp_path_factory):
    """A virtual environment with the pinned requirements, and the modules of the tasks."""
    folder = tmp_path_factory.mktemp("newest")
    subprocess.run([python, "-m", "venv", "--without-pip", folder], env=loopback.with_package_index(), check=True)
    (folder / "pins.txt").touch()
    installations.pip_install(folder, "--quiet", "--no-deps", "-r", ROOT / "requirements/main.txt")
    (folder / "own_tasks.py").write_text(OWN_TASKS)
    (folder / "lazy_app.py").write_text(APP)
    return folder


@pytest.fixture(scope="module")
def stack(make_stack, folder):
    stack = make_stack(BROKER)
    stack.engine = NewInterpreters(folder)
    paths = [folder, ROOT, ROOT / "tests/strangers", stack.env["PYTHONPATH"]]
    stack.env |= {
        "PATH": f"{folder / 'bin'}:{os.defpath}",
        "PYTHONPATH": os.pathsep.join(map(str, paths)),
        "PUNCTUAL_TASK_MODULES": "own_tasks",
        "PUNCTUAL_EXTERNAL_TARGETS": "lazy.*@lazy",
    }
    stack.start("web")
    stack.start("beat")
    stack.start_worker(options="--task-events")  # as with Flower
    stack.wait_ready()
    yield stack
    stack.stop_all()


@pytest.fixture(scope="module")
def app_log(stack, folder):
    """Run the worker and the beat of the app."""
    env = stack.env | {
        "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}",
        "PUNCTUAL_KEY": stack.env["PUNCTUAL_ADMIN_KEY"],
    }
    path, started = folder / "app.log", []

    def start(*words):
        with path.open("a") as log:
            argv = [folder / "bin/celery", "-A", "lazy_app", *words]
            started.append(subprocess.Popen(argv, env=env, cwd=folder, stdout=log, stderr=log))

    try:
        start("worker", "--concurrency=1", "--without-mingle")
        poll(lambda: "lazy.plain" in stack.api.get("/targets").text, within=30, every=0.2)
        start("beat", "-S", "punctual.celery:Scheduler")
        yield path
    finally:
        for process in reversed(started):
            process.terminate()
            process.wait(60)
        print(path.read_text()[-3000:])


def test_tasks_run_at_their_slots_and_their_runs_can_be_read(stack, task_of):
    once = task_of(schedule={"type": "once", "at": at(2)})
    often = task_of(schedule={"type": "interval", "every": 1}, max_runs=2, overlap="allow", catchup={"policy": "all"})
    url = f"http://127.0.0.1:{stack.port}/healthz"
    request = task_of(target="http.request", kwargs={"url": url}, schedule={"type": "now"})

    runs = [*stack.ended(once), *stack.ended(often, 2), *stack.ended(request)]

    assert [run["state"] for run in runs] == ["succeeded"] * 4
    assert all(0 <= run["lateness_ms"] < 10_000 for run in runs)


def test_a_timeout_ends_a_run(stack, task_of):
    [run] = stack.ended(task_of(target="debug.sleep", kwargs={"seconds": 60}, schedule={"type": "now"}, timeout=1))
    assert (run["state"], run["reason"]) == ("failed", "timeout")


@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize("prefix", ["own", "lazy"])
def test_a_target_with_an_undefined_type_runs_and_has_parameters(stack, task_of, app_log, prefix, function):
    target = f"{prefix}.{function}"
    [run] = stack.ended(task_of(target=target, kwargs={"amount": 5}, schedule={"type": "now"}))
    typo = stack.api.post("/tasks", json={"target": target, "kwargs": {"amuont": 5}, "schedule": {"type": "manual"}})

    assert (run["state"], run["result"]) == ("succeeded", {"amount": 5})
    assert "Did you mean amount?" in typo.text


def test_annotations_are_shown_as_written(stack, task_of):
    targets = {target["name"]: target for target in stack.api.get("/targets").json()["items"]}
    task = task_of(target="own.plain", kwargs={"amount": 5}, schedule={"type": "manual"})
    with stack.browser() as browser:
        form = browser.get(f"/tasks/{task['id']}/edit")

    annotations = [parameter["annotation"] for parameter in targets["own.plain"]["parameters"]]
    assert annotations == ["int | Decimal", "list[Decimal] | None"]
    assert "parts" in form.raise_for_status().text


def test_the_schedule_of_the_app_runs(stack, app_log):
    poll(lambda: stack.api.get("/tasks/by-name/synced").is_success, within=60, every=0.2)
    task = stack.api.get("/tasks/by-name/synced").json()
    poll(lambda: stack.runs(task, state="succeeded"), within=30, every=0.2)

    assert task["sent_by"] == "punctual"
    assert "differs from celery beat" not in app_log.read_text()


def test_a_direct_call_runs_on_that_python(stack, python, tmp_path):
    path = tmp_path / "prefix"
    with closing(stack.app.connection_for_write()) as connection:
        stack.app.send_task("own.version", [str(path)], queue="punctual", connection=connection)

    assert poll(lambda: path.exists() and path.read_text(), within=15) == str(python.parents[1])
