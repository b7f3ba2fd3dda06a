"""The files of the metrics, for the metrics of a project and in a folder that is full or was emptied."""

import os
import subprocess
import sys

import pytest
from support.machine_events import private_mounts
from support.stores import ROOT

PROGRAM = """
from app.telemetry import metrics
from prometheus_client import Counter, multiprocess

Counter("orders", "Orders.").inc(3)
[own] = multiprocess.MultiProcessCollector(None).collect()
of_worker = {each.name: each for each in multiprocess.MultiProcessCollector(None, str(metrics.folder())).collect()}
print(own.samples[0].value, of_worker["orders"].samples[0].value)
"""


def test_a_metric_of_a_project_reaches_its_own_folder_and_the_worker(tmp_path):
    env = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT, env=env, text=True) == "3.0 3.0\n"


COUNTING = """
import os, time
from pathlib import Path
from support.machine_events import empty, fill
from app.telemetry import metrics, metrics_server

shm = Path("/dev/shm")
registry = metrics_server.registry("test")

def count(labels):
    for label in labels:
        metrics.RUNS_FIRED.labels(label).inc()

def read(label):
    return registry.get_sample_value("punctual_runs_fired_total", {"trigger": label})

def count_in_child():
    if os.fork() == 0:
        count(["child"])
        os._exit(0)
    assert os.wait()[1] == 0

def wait_until_counted(label):
    while not read(label):
        count([label])
        time.sleep(0.05)
"""
EVENTS = {
    "many labels": """
count(range(3000))
assert (read("0"), read("2999")) == (1, 1)
""",
    "full": """
count(["old"])
filler = fill(shm)
count(["old", *range(3000)])
count_in_child()
assert (read("old"), read("2999")) == (2, None)
filler.unlink()
wait_until_counted("2999")
assert read("old") == 2
""",
    "emptied": """
count(["old"])
empty(shm)
read("old")
count_in_child()
wait_until_counted("old")
assert read("child") == 1
assert not metrics._is_abandoned(metrics.folder())
""",
}


@pytest.mark.thorough
@pytest.mark.parametrize("event", EVENTS)
def test_metrics_survive_an_event_in_shared_memory(tmp_path, event):
    with private_mounts(tmp_path) as mounts:
        argv = [*mounts.argv(ROOT), "PYTHONPATH=tests", sys.executable, "-c", COUNTING + EVENTS[event]]
        result = subprocess.run(argv, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 0, result.stderr
