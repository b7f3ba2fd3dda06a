"""The CPU time of one run at ten evenly spread runs per second, and that of the idle system.

Such runs are fired and executed one by one, so they share no work, unlike those of a burst.
"""

import math
import statistics
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from pathlib import Path

import psutil

from app import clock, db, schemas
from app.tasks import lifecycle
from bench import environment, load, scale, shapes, stock_celery, stock_comparison, usage
from bench.figures import PREVIOUS, PUNCTUAL, STOCK, Figure
from drill import previous_release

PER_SECOND = 10

PERIOD = scale.seconds(10)
"""Seconds between two runs of a task."""

REST_SECONDS = scale.seconds(10)
"""Seconds from the start of the processes to the measurement of the idle system."""

WARM_UP_RUNS = scale.pick(50, tiny=5)

SECONDS = scale.seconds(30)
"""The length of each measurement."""

MIN_SHARE = 0.9
"""The share of the due runs that must end during the measurement."""

WORKER = "celery -A workers.main:celery_app worker"

Kinds = Mapping[str, Sequence[psutil.Process]]


def measure() -> list[Figure]:
    figures = _punctual()
    environment.clean()
    figures += _stock()
    environment.clean()
    figures += _previous()
    values = {(figure.name, figure.system): figure.value for figure in figures}
    for name, ratio_name, system in (
        (shapes.run_cost_name("all"), shapes.RUN_COST_RATIO, STOCK),
        (shapes.idle_cost_name("all"), shapes.IDLE_COST_RATIO, PREVIOUS),
    ):
        other = values[name, system] or math.nan  # a tiny run may be too short for a clock tick
        figures.append(Figure(name=ratio_name, value=values[name, PUNCTUAL] / other, unit="times"))
    return figures


def _punctual() -> list[Figure]:
    with load.running(worker=WORKER):
        started = clock.now()
        figures = _costs(PUNCTUAL, _kinds("beat.main:celery_app", "workers.main:celery_app"), _register, _ended)
        runs = load.delays_after_slot(started, only_started=True)
    delay = statistics.median(run["started_at"] for run in runs)
    return [*figures, Figure(name=shapes.SINGLE_RUN_DELAY, value=delay * 1000, unit="ms")]


def _stock() -> list[Figure]:
    with stock_comparison.running(beats=1):
        kinds = _kinds("bench.stock_celery:app", "bench.stock_celery:app")
        return _costs(STOCK, kinds, stock_celery.register_intervals, stock_comparison.count_stored)


def _previous() -> list[Figure]:
    """Measure the idle beats and worker of the previous release, on the present schema."""
    with tempfile.TemporaryDirectory() as folder:
        code = previous_release.extract(Path(folder, "code"))
        beat, worker = (line.replace("celery ", f"celery --workdir {code} ", 1) for line in (load.BEAT, WORKER))
        with load.running(beat=beat, worker=worker, env={"PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}):
            return _idle_figures(PREVIOUS, _idle(_kinds("beat.main:celery_app", "workers.main:celery_app")))


def _kinds(beat_app: str, worker_app: str) -> Kinds:
    return {
        "beats": usage.children(beat_app, "beat"),
        "worker": usage.children(worker_app, "worker"),
        "PostgreSQL": usage.postgresql(),
    }


def _costs(
    system: str, kinds: Kinds, register: Callable[[Sequence[datetime], int], None], ended: Callable[[], int]
) -> list[Figure]:
    """Measure the idle system, and then each run beyond that. `ended` counts the runs so far."""
    idle = _idle(kinds)
    first = clock.now().replace(microsecond=0) + timedelta(seconds=3)
    register([first + timedelta(seconds=number / PER_SECOND) for number in range(PER_SECOND * PERIOD)], PERIOD)
    environment.wait(lambda: ended() >= WARM_UP_RUNS, within=60, missing=lambda: f"{ended()} runs had ended", every=1)
    before = ended()
    busy = _used(kinds)
    runs = ended() - before
    if runs < MIN_SHARE * PER_SECOND * SECONDS and not scale.is_tiny():
        raise environment.NotReached(f"{system} ended only {runs} runs in {SECONDS} s")
    figures = _idle_figures(system, idle)
    for kind, seconds in busy.items():
        milliseconds = (seconds - idle[kind]) / max(runs, 1) * 1000
        figures.append(Figure(name=shapes.run_cost_name(kind), value=milliseconds, unit="ms", system=system))
    return figures


def _idle(kinds: Kinds) -> dict[str, float]:
    time.sleep(REST_SECONDS)
    return _used(kinds)


def _used(kinds: Kinds) -> dict[str, float]:
    meter = usage.Meter(kinds)
    time.sleep(SECONDS)
    used = meter.used()
    return used | {"all": sum(used.values())}


def _idle_figures(system: str, used: Mapping[str, float]) -> list[Figure]:
    return [
        Figure(name=shapes.idle_cost_name(kind), value=seconds / SECONDS * 100, unit="% of a core", system=system)
        for kind, seconds in used.items()
    ]


def _register(slots: Sequence[datetime], every: int) -> None:
    tasks = []
    for slot in slots:
        schedule = {"type": "interval", "every": every, "anchor": slot.isoformat()}
        tasks.append(schemas.TaskSchema().load({"target": load.TARGET, "schedule": schedule}))
    with db.transaction() as session:
        lifecycle.create_many(session, db.now(session), tasks)


def _ended() -> int:
    return load.scalar("SELECT count(*) FROM runs WHERE target = :target AND state = 'succeeded'", target=load.TARGET)
