"""The CPU time of a worker for bursts of 1,000 functions, beside a worker of the previous release.

Both workers get their bursts at the same time, each in its own queue, because a machine's speed varies.
"""

import shutil
import tempfile
from datetime import timedelta
from pathlib import Path

import psutil

from app import clock
from bench import environment, load, scale, usage
from bench.figures import PREVIOUS, PUNCTUAL, Figure
from drill import previous_release

RUNS = scale.count(1_000)
BURSTS = scale.pick(4, tiny=1)
STATES = {"bench.empty": "succeeded", "bench.logging": "succeeded", "bench.failing": "failed"}
QUEUES = {PUNCTUAL: "current", PREVIOUS: "previous"}


def measure():
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(Path(__file__).with_name("small_jobs.py"), folder)
        code = previous_release.extract(Path(folder, "code"), previous_release.previous())
        old_worker = load.WORKER.replace("celery ", f"celery --workdir {code} ", 1)
        env = {"PUNCTUAL_TASK_MODULES": "small_jobs", "PYTHONPATH": folder}
        old_env = env | {"PYTHONPATH": f"{code}:{folder}", "PYTHONSAFEPATH": "1"}
        with (
            load.running(worker=f"{load.WORKER} --queues=current", env=env),
            environment.running({"worker.previous": f"{old_worker} --queues=previous"}, old_env),
        ):
            return [figure for target in STATES for figure in _measure_target(target)]


def _measure_target(target):
    _burst(target)  # the size of batches depends on the durations of earlier runs
    meter = usage.Meter({system: _worker(queue) for system, queue in QUEUES.items()})
    for _ in range(BURSTS):
        _burst(target)
    return [
        Figure(name=f"{target}: worker's CPU per run", value=seconds / RUNS / BURSTS * 1e6, unit="µs", system=system)
        for system, seconds in meter.used().items()
    ]


def _burst(target):
    slot = clock.now() + timedelta(seconds=2)
    for queue in QUEUES.values():
        load.fill([slot] * RUNS, target=target, queue=queue)
    load.wait_for(STATES[target], RUNS * len(QUEUES), since=slot, within=120, target=target)


def _worker(queue):
    return [each for each in psutil.Process().children() if f"--queues={queue}" in " ".join(each.cmdline())]
