"""The quotas of a container, and the growth of the pool that they permit."""

import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest
from support.stores import poll

from app import machine
from app.monitoring import bottlenecks
from deploy.server.running import start_report
from workers import memory_kills
from workers.event_loop import resources
from workers.pool import loads, sizing

MB = 1024**2
VERSION_2 = {
    "membership": "0::/pod/worker\n",
    "pod/worker/cpu.max": "max 100000",
    "pod/worker/memory.max": "max",
    "pod/cpu.max": "150000 100000",
    "pod/memory.max": 400 * MB,
    "pod/memory.current": 300 * MB,
    "pod/memory.stat": f"inactive_file {100 * MB}\nactive_file {30 * MB}\n",
}
VERSION_1 = {
    "membership": "4:memory:/docker/1\n1:cpu,cpuacct:/docker/1\n",
    "cpu,cpuacct/cpu.cfs_quota_us": 150_000,
    "cpu,cpuacct/cpu.cfs_period_us": 100_000,
    "memory/memory.limit_in_bytes": 400 * MB,
    "memory/memory.usage_in_bytes": 300 * MB,
    "memory/memory.stat": f"inactive_file 0\ntotal_inactive_file {130 * MB}\ntotal_active_file 0\n",
}
MEMORY_HIGH = VERSION_2 | {"pod/memory.max": "max", "pod/memory.high": 400 * MB, "pod/worker/memory.high": "max"}


@pytest.fixture(params=[VERSION_1, VERSION_2, MEMORY_HIGH], ids=["version 1", "version 2", "MemoryHigh"])
def container(request, tmp_path, monkeypatch):
    for name, content in request.param.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(content))
    monkeypatch.setattr(machine, "GROUPS", tmp_path)
    monkeypatch.setattr(machine, "MEMBERSHIP", tmp_path / "membership")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)


def test_the_quotas_of_a_container_count_and_not_its_host(container):
    assert (machine.processors(), machine.spare_memory()) == (2, 130 * MB)


def test_a_server_warns_if_its_container_is_too_small(container, capsys):
    start_report.small_memory(is_service=True)
    warning = capsys.readouterr().err
    assert "warning: this machine or container has only 419 MB of memory" in warning
    assert "--service" not in warning
    start_report.small_memory(is_service=False)
    assert "--service" in capsys.readouterr().err


@pytest.mark.parametrize(("megabytes", "warns"), [(899, True), (900, False)])
def test_a_machine_of_one_gigabyte_gets_no_warning(tmp_path, monkeypatch, capsys, megabytes, warns):
    monkeypatch.setattr(machine, "MEMBERSHIP", tmp_path / "none")
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=megabytes * 10**6, available=0))
    start_report.small_memory(is_service=True)
    assert bool(capsys.readouterr().err) == warns


@pytest.mark.parametrize(
    ("membership", "file"), [("0::/worker", "memory.events"), ("4:memory:/worker", "memory/memory.oom_control")]
)
def test_the_nearest_control_group_counts_the_kills_for_memory(tmp_path, monkeypatch, membership, file):
    monkeypatch.setattr(machine, "GROUPS", tmp_path)
    monkeypatch.setattr(machine, "MEMBERSHIP", tmp_path / "membership")
    assert machine.count_memory_kills() == 0
    machine.MEMBERSHIP.write_text(membership)
    outer = tmp_path / file
    (outer.parent / "worker").mkdir(parents=True)
    outer.write_text("oom_kill_disable 0\noom 9\noom_kill 5\n")
    assert machine.count_memory_kills() == 5
    (outer.parent / "worker" / outer.name).write_text("oom_kill 2\n")
    assert machine.count_memory_kills() == 2


def test_forks_pause_only_after_a_kill_that_has_left_too_little_memory(container, tmp_path, monkeypatch):
    group = machine._groups("memory")[0]
    monkeypatch.setattr(memory_kills, "counter", memory_kills.Counter())
    monkeypatch.setattr(memory_kills, "PAUSE", 600)
    pause = memory_kills.ForkPause()
    memory_kills.counter.read()
    (group / "memory.events").write_text("oom_kill 1")
    pause.note_ends([-signal.SIGKILL])
    assert not pause.is_active
    for name in ("memory.current", "memory.usage_in_bytes"):
        for file in tmp_path.rglob(name):
            file.write_text(str(400 * MB))
    assert pause.is_active

    other = memory_kills.ForkPause()
    other.note_ends([0, 1, -signal.SIGSEGV, None])
    assert not other.is_active


@pytest.mark.parametrize(("membership", "folder"), [("0::/worker", "worker"), ("8:pids:/docker/1", "pids")])
def test_the_limit_of_processes_bounds_the_pool_and_the_commands(tmp_path, monkeypatch, membership, folder):
    (tmp_path / folder).mkdir()
    for name, content in {
        "membership": membership,
        f"{folder}/pids.max": "500",
        f"{folder}/pids.current": "335",
    }.items():
        (tmp_path / name).write_text(content)
    monkeypatch.setattr(machine, "GROUPS", tmp_path)
    monkeypatch.setattr(machine, "MEMBERSHIP", tmp_path / "membership")
    monkeypatch.setattr(machine, "spare_memory", lambda: 100_000 * MB)
    assert machine.spare_processes() == 40
    assert sizing.measure([], 0, machine.spare_memory()) == (10, bottlenecks.PROCESSES)
    assert resources.room("shell.run", [], None) == 10


def test_processes_that_are_starting_count_toward_the_memory(container):
    assert [sizing.measure([], starting, machine.spare_memory()).affordable for starting in (0, 1, 5)] == [2, 1, 0]


def test_memory_that_is_free_only_between_two_runs_permits_no_process(monkeypatch):
    readings = iter([400, 10, 500, 10, 500, 500])
    monkeypatch.setattr(machine, "spare_memory", lambda: next(readings))
    memory = sizing.SpareMemory()
    assert [memory.read(now) for now in (0, 3, 4, 5, 9, 11)] == [400, 10, 10, 10, 10, 500]


SPIN = "(print(flush=True), any(iter(int, 1)))"


@pytest.mark.parametrize(
    ("code", "is_computing"),
    [
        (SPIN, True),
        (f"threading.Thread(target=lambda: {SPIN}).start()", True),
        ("subprocess.run(['sh', '-c', 'echo; while :; do :; done'])", True),
        ("subprocess.run(['sh', '-c', 'echo; sleep 600'])", False),
    ],
    ids=["itself", "thread", "program", "waiting"],
)
def test_processes_that_compute_are_distinguished_from_those_that_wait(code, is_computing):
    argv = [sys.executable, "-c", f"import subprocess, threading; {code}"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            process.stdout.readline()
            poll(lambda: code == SPIN or psutil.Process(process.pid).status() == psutil.STATUS_SLEEPING, within=60)
            poll(lambda: loads.is_computing(process.pid) == is_computing, within=60)
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_a_sample_of_a_large_pool_is_bounded_and_reaches_every_target():
    names = ["flood"] * 100 + [str(number) for number in range(loads.MAX_SAMPLE)]
    busy = [SimpleNamespace(name=name, worker_pid=os.getpid()) for name in names]
    measured = loads.Loads()
    measured.sample(busy, 1.0)
    assert sum(weight for _, weight in measured.weights.values()) == loads.MAX_SAMPLE
    measured.sample(busy, 1.1)
    assert measured.by_target == dict.fromkeys(names, 1.0)
