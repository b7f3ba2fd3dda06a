"""`punctual server` with its real processes: settings that persist, forks, and the ways in which it stops."""

import os
import pty
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path

import psutil
import pytest
from support import receivers
from support.ports import free_port
from support.stores import ROOT, poll

from deploy.server.folder import settings_file
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers
from punctual import Client

pytestmark = pytest.mark.timeout(900)  # each test starts the server twice

KEY = "an-administrators-key-for-this-test"
WITHIN = 60

GREEDY_JOBS = """
import os, signal
from pathlib import Path
from celery import current_task, shared_task
from app import machine

machine.GROUPS = Path(__file__).parent
machine.MEMBERSHIP = machine.GROUPS / "membership"

def die(is_counted):
    if current_task.request.retries:
        return
    if is_counted:  # as the kernel does
        events = machine.GROUPS / "memory.events"
        events.write_text(f"oom_kill {int(events.read_text().split()[1]) + 1}")
    os.kill(os.getpid(), signal.SIGKILL)

@shared_task(name="plain")
def plain(is_counted):
    die(is_counted)

@shared_task(name="awaiting")
async def awaiting(is_counted):
    die(is_counted)
"""


@pytest.fixture
def data():
    with embedded_stores.temporary_folder() as folder:
        ports = {name: str(free_port()) for name in ("PORT", "FLOWER_PORT")}
        settings_file.update(folder, ports | {"PUNCTUAL_ADMIN_KEY": KEY, "PUNCTUAL_SHELL": "on"})
        yield folder
        leftovers.stop_leftovers(folder)


@pytest.fixture
def api(data):
    with Client(f"http://127.0.0.1:{settings_file.read(data)['PORT']}", KEY) as client:
        yield client


@pytest.fixture(autouse=True)
def default_sighup():
    """The tests themselves may run under nohup, and the server would inherit that."""
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, previous)


def plain_environment():
    return {name: os.environ[name] for name in ("PATH", "HOME", "PUNCTUAL_PROGRAMS") if name in os.environ}


@pytest.fixture
def server(data, tmp_path):
    @contextmanager
    def start(*prefix, cwd=ROOT):
        output = tmp_path / "output"
        argv = [*prefix, sys.executable, "-m", "deploy.local_server", "--service", "--data", data]
        with (
            output.open("w") as file,
            subprocess.Popen(argv, cwd=cwd, env=plain_environment(), stdout=file, stderr=file) as process,
        ):
            process.says = output.read_text
            try:
                poll(lambda: "is ready" in process.says() or process.poll() is not None, within=WITHIN)
                assert process.poll() is None, process.says()
                yield process
            finally:
                process.kill()

    return start


def start_job(api, folder, name):
    """Start a command that notes each start, and ends when the file `go` exists."""
    script = f"echo start >> {name}; until [ -e go ]; do sleep 0.1; done; echo end >> {name}"
    kwargs = {"argv": ["sh", "-c", script], "cwd": str(folder)}
    api.post("/tasks", {"name": name, "target": "shell.run", "kwargs": kwargs, "schedule": {"type": "now"}})
    poll((folder / name).exists, within=WITHIN)


def last_run(api, name):
    return next(run for run in api.get("/runs")["items"] if run["task_name"] == name)


def named(server, name):
    found = []
    for process in psutil.Process(server.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if process.name() == name and leftovers.is_alive(process):
                found.append(process)
    return found


def test_stopping_waits_for_a_run_and_a_second_ctrl_c_requeues_it(server, data, api, tmp_path):
    settings_file.update(data, {"PUNCTUAL_SHUTDOWN_GRACE": "600"})
    with server("nohup") as process:
        start_job(api, tmp_path, "backup")
        process.send_signal(signal.SIGHUP)
        process.send_signal(signal.SIGINT)
        poll(lambda: 'waiting up to 600 s for 1 run: "backup".' in process.says(), within=WITHIN)
        assert "because of Ctrl-C" in process.says()
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(8)  # longer than the limit of other programs
        assert last_run(api, "backup")["state"] == "running"
        process.send_signal(signal.SIGINT)
        assert process.wait(WITHIN) == 0
        assert KEY not in process.says()
    with server() as process:
        poll(lambda: (tmp_path / "backup").read_text() == "start\nstart\n", within=WITHIN)
        assert "lost" not in {
            attempt.get("reason") for attempt in api.get(f"/runs/{last_run(api, 'backup')['id']}")["attempts"]
        }
        process.send_signal(signal.SIGHUP)
        poll(lambda: "waiting up to" in process.says(), within=WITHIN)
        (tmp_path / "go").touch()
        assert process.wait(WITHIN) == 0
        assert "because the terminal was closed" in process.says()
    assert (tmp_path / "backup").read_text() == "start\nstart\nend\n"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux names the forks")
def test_forks_are_replaced_and_a_start_after_sigkill_ends_them_and_names_missing_targets(server, data, api):
    with server() as process:
        assert not named(process, "punctual-flower")
        [beat] = named(process, "punctual-beat")
        beats = poll(lambda: {each["name"] for each in api.get("/cluster")["beats"]}, within=WITHIN)
        beat.kill()
        poll(lambda: "beat.1 ended with code -9" in process.says(), within=WITHIN)
        poll(lambda: {each["name"] for each in api.get("/cluster")["beats"]} - beats, within=WITHIN)
        web = named(process, "punctual-web")
        assert len(web) == 2
        yearly = {"type": "cron", "expression": "0 0 29 2 *"}
        api.post("/tasks", {"name": "tidy", "target": "shell.run", "kwargs": {"argv": ["true"]}, "schedule": yearly})
        listed = subprocess.check_output(
            [sys.executable, "-m", "punctual.cli", "tasks", "list"],
            cwd=data,
            env=plain_environment() | {"PYTHONPATH": str(ROOT)},
            text=True,
        )
        assert "tidy" in listed
        assert "warning" not in process.says()
    settings_file.update(data, {"PUNCTUAL_SHELL": None})
    with server() as process:
        assert not any(map(leftovers.is_alive, web))
        assert 'warning: 1 task cannot run: "tidy". The workers do not allow commands.' in process.says()
        assert f"script/punctual config set PUNCTUAL_SHELL=on --data {data.resolve()} && " in process.says()


def score(process):
    return int(Path(f"/proc/{process.pid}/oom_score_adj").read_text())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has an OOM killer")
def test_a_killed_worker_returns_as_a_fork_and_each_process_dies_before_its_parent(server, api, tmp_path):
    with server() as process:
        [old] = [each for each in named(process, "punctual-worker") if each.ppid() == process.pid]
        old.kill()
        poll(lambda: not leftovers.is_alive(old))
        poll(lambda: len(named(process, "punctual-worker")) >= 3, within=WITHIN)  # a fresh one has another name
        start_job(api, tmp_path, "backup")
        [program] = poll(  # between two sleeps, the shell has no child
            lambda: [each for each in named(process, "sh") if "backup" in each.cmdline()[-1] and each.children()]
        )
        for each in (*named(process, "punctual-worker"), *named(process, "punctual-beat")):
            assert score(each) > score(each.parent()) or score(each) == 1000
        assert score(program) > score(program.parent().parent()) or score(program) == 1000
        assert {score(each) for each in named(process, "postgres")} == {score(process)}
        (tmp_path / "go").touch()


def test_a_killed_worker_returns_in_a_project_folder_that_was_replaced(server, api, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    with server("env", f"PYTHONPATH={ROOT}", cwd=project) as process:
        project.rmdir()
        project.mkdir()
        [old] = [each for each in named(process, "punctual-worker") if each.ppid() == process.pid]
        old.kill()
        poll(lambda: not leftovers.is_alive(old))
        assert run_to_its_end(api, target="shell.run", kwargs={"argv": ["touch", "done"]})["state"] == "succeeded"
    assert (project / "done").exists()


def run_to_its_end(api, **fields):
    task = api.post("/tasks", {"schedule": {"type": "now"}, **fields})
    [run] = poll(
        lambda: [each for each in api.get(f"/tasks/{task['id']}/runs")["items"] if each["finished_at"]], WITHIN
    )
    return api.get(f"/runs/{run['id']}")


def test_a_run_names_a_lack_of_memory_and_its_worker_pauses_before_the_next_fork(server, data, api, tmp_path):
    (tmp_path / "greedy.py").write_text(GREEDY_JOBS)
    (tmp_path / "membership").write_text("0::/")
    (tmp_path / "memory.events").write_text("oom_kill 7")
    for name, content in {"max": 10**9, "current": 10**9, "stat": "inactive_file 0 active_file 0"}.items():
        (tmp_path / f"memory.{name}").write_text(str(content))
    one_process = {"PUNCTUAL_WORKER_MAX_PROCESSES": "1", "PUNCTUAL_ASYNC_PROCESSES": "1"}
    settings_file.update(data, {"PUNCTUAL_TASK_MODULES": "greedy", **one_process})
    with server("env", f"PYTHONPATH={tmp_path}"):
        first, _ = run_to_its_end(api, target="plain", args=[False])["attempts"]
        assert first["error"]["message"].endswith("SIGKILL. The machine may have run out of memory.")
        for target in ("plain", "awaiting"):
            first, second = run_to_its_end(api, target=target, args=[True])["attempts"]
            assert "SIGKILL. The kernel killed it because memory ran out" in first["error"]["message"]
            starts = [datetime.fromisoformat(each["started_at"]) for each in (first, second)]
            assert (starts[1] - starts[0]).total_seconds() >= 2
        (tmp_path / "memory.current").write_text("0")
        for script, is_named in {
            "kill -9 $$": False,
            "echo oom_kill 10 > memory.events; kill -9 $$": True,
            "echo oom_kill 11 > memory.events; sh -c 'kill -9 $$'; exit $?": True,
            "echo oom_kill 12 > memory.events; exit 1": False,
            "echo oom_kill 13 > memory.events; sleep 8; kill -9 $$": False,
        }.items():
            run = run_to_its_end(api, target="shell.run", kwargs={"argv": ["sh", "-c", script], "cwd": str(tmp_path)})
            assert ("because memory ran out" in run["error"]["message"]) == is_named, script


@contextmanager
def terminal_server(data):
    """Yield a function that returns all text which a server has written to its terminal."""
    screen, device = pty.openpty()
    os.set_blocking(screen, False)
    chunks = []

    def shown():
        with suppress(BlockingIOError):
            chunks.append(os.read(screen, 65536))
        return b"".join(chunks).decode(errors="replace").replace("\r\n", "\n")

    argv = [sys.executable, "-m", "deploy.local_server", "--service", "--data", data]
    env = plain_environment() | {"NO_COLOR": "1"}
    with subprocess.Popen(argv, cwd=ROOT, env=env, stdout=device, stderr=device) as process:
        try:
            poll(lambda: "is ready" in shown(), within=WITHIN)
            yield shown
        finally:
            process.terminate()
            os.close(device)
            os.close(screen)


def test_a_terminal_shows_each_ended_run_and_summarises_a_burst(data, api):
    def count_succeeded():
        bursts = re.findall(r"runs ended: (\d+) succeeded", shown())
        return sum(map(int, bursts)) + shown().count("✓ succeeded")

    def line_of(name, **fields):
        api.post("/tasks", {"name": name, "schedule": {"type": "now"}, **fields})
        return poll(lambda: re.search(rf"^\d\d:\d\d:\d\d  (.* {name} .*)\n", shown(), re.MULTILINE), WITHIN)[1]

    with terminal_server(data) as shown:
        assert re.fullmatch(r"✓ succeeded  café  [\d.]+s", line_of("café", target="debug.sleep", args=[1]))
        script = r"printf '\033[2Jtoken=0123456789abcdef'; exit 3"
        line = line_of("sync", target="shell.run", kwargs={"argv": ["sh", "-c", script]})
        assert re.fullmatch(r"✗ failed +sync  \S+s  ProgramFailed: token=\*\*\* \(sh ended with code 3\)", line)
        line = line_of("retried", target="debug.fail", args=[1], retry={"max_attempts": 2, "backoff": 1})
        assert re.fullmatch(r"✓ succeeded  retried  \S+s  2 attempts", line)

        echo = {"target": "debug.echo", "schedule": {"type": "now"}}
        api.post("/tasks/bulk", {"items": [echo] * 300 + [echo | {"name": "odd", "target": "debug.fail"}]})
        poll(lambda: count_succeeded() >= 302 and "RuntimeError: attempt 1 fails" in shown(), within=WITHIN)
        assert count_succeeded() == 302
        assert "runs ended" in shown()
        assert "canary" not in shown()


def test_a_secret_and_a_channel_work_after_one_command_each(server, data, api):
    def punctual(*words, stdin="", code=0):
        argv = [sys.executable, "-m", "punctual.cli", *words, "--data", data]
        result = subprocess.run(
            argv, cwd=ROOT, env=plain_environment(), input=stdin, capture_output=True, text=True, check=False
        )
        assert result.returncode == code, result.stderr
        return result.stdout + result.stderr

    value = "a,b@c='ü' $HOME\n\"d\""
    with server(), receivers.sink() as sink:
        punctual("secrets", "set", "TOKEN", "--host", "shell", stdin=value)
        kwargs = {"argv": ["sh", "-c", 'printf %s "$T" | cksum'], "env": {"T": "{{secret.TOKEN}}"}}
        task = api.post("/tasks", {"target": "shell.run", "kwargs": kwargs, "schedule": {"type": "now"}})
        run = api.wait_for_run(poll(lambda: next(iter(api.runs(task_id=task["id"])), None), within=WITHIN)["id"])
        assert subprocess.check_output(["cksum"], input=value, text=True).strip() in "".join(api.output(run["id"]))

        sink.statuses = [403]
        url = sink.url.replace("http", "json")
        assert "answered 403" in punctual("channels", "set", "ops", stdin=url, code=3)
        assert "The test was delivered." in punctual("channels", "set", "ops", stdin=f"{url}/right")
        assert sink.posts[-1][0] == "/right"
    with server("env", "PUNCTUAL_SECRETS=TOKEN@shell"):
        refusal = punctual("secrets", "set", "NEW", "--host", "shell", stdin=value, code=1)
        assert "PUNCTUAL_SECRETS is set in the environment of the running server" in refusal
