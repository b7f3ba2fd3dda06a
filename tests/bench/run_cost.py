"""The CPU time of a worker for bursts of 1,000 functions, beside a worker of the previous release.

Both workers get their bursts at the same time, each in its own queue, because a machine's speed varies.
BENCH_COMMIT names another commit to compare with.
"""

import os
import shutil
import tempfile
from datetime import timedelta
from pathlib import Path

import psutil

from app import clock
from bench import environment, load, masking, scale, usage
from bench.figures import PREVIOUS, PUNCTUAL, Figure
from drill import previous_release

RUNS = scale.count(1_000)
BURSTS = scale.pick(4, tiny=1)
STATES = dict.fromkeys(("bench.empty", "bench.logging", "bench.returning"), "succeeded") | {"bench.failing": "failed"}
QUEUES = {PUNCTUAL: "current", PREVIOUS: "previous"}


def with_secrets():
    values = {f"PUNCTUAL_SECRET_{name}": masking.SECRETS[name] for name in masking.USUAL}
    return measure(values | {"PUNCTUAL_SECRETS": ",".join(f"{name}@shell" for name in masking.USUAL)})


def measure(settings=None):
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(Path(__file__).with_name("small_jobs.py"), folder)
        code = previous_release.extract(Path(folder, "code"), os.environ.get("BENCH_COMMIT"))
        old_worker = load.WORKER.replace("celery ", f"celery --workdir {code} ", 1)
        env = {"PUNCTUAL_TASK_MODULES": "small_jobs", "PYTHONPATH": folder} | (settings or {})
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
