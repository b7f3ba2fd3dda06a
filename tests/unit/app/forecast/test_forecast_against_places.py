"""The forecast and the real rule for places agree on random mixes of functions."""

import json
import math
import random
from typing import NamedTuple

import pytest
from support import simulated_places
from support.simulated_places import START, Run, function

from app.dispatch import places
from app.forecast import ForecastInput, processors, simulation
from app.forecast.groups import Group
from app.forecast.queue_model import Pool
from app.forecast.simulation import START_TOLERANCE
from app.monitoring import bottlenecks

MINUTES = 5


class Flood(NamedTuple):
    """Equal runs of one target that are due together."""

    target: str
    runs: int
    seconds: float
    computes: bool = True
    priority: int = 5
    due: int = 0


class Result(NamedTuple):
    late_runs: float
    max_wait: float


def play(floods, cores):
    runs = [
        Run(function(flood.target, flood.priority), flood.due, flood.seconds, flood.computes)
        for flood in floods
        for _ in range(flood.runs)
    ]
    pool = simulated_places.Pool(cores)
    for flood in floods:  # the forecast assumes that the workers have measured each target
        pool.loads.add(flood.target, float(flood.computes), 0.0)
        if flood.seconds <= places.LONG_RUN:
            pool.short_targets.add(flood.target)
    pool.play(runs, max(flood.due for flood in floods) + 1)
    while any(run.started is None for run in runs):
        pool.play([], pool.now + 10)
    waits = [run.started - run.due for run in runs]
    return Result(sum(wait > START_TOLERANCE for wait in waits), max(waits))


def predict(floods, cores):
    groups = [
        Group(
            *("default", None, "most", json.dumps({"type": "once"}), flood.due, None, None, 0),
            skips_overlaps=False,
            log2_seconds=round(math.log2(max(flood.seconds, 1))),
            tasks=flood.runs,
            known_durations=flood.runs,
            seconds=flood.seconds,
            example=flood.target,
            resource=flood.target,
            priority=flood.priority,
            processor_seconds=flood.seconds * flood.computes,
            load=float(flood.computes),
        )
        for flood in floods
    ]
    numbers = {"cores": cores, "short_load": cores, "max_load": 16, "least": 2}
    pool = Pool(queues=frozenset({"default"}), processes=256, places=numbers, bounds={"most": bottlenecks.POOL})
    [queue] = ForecastInput(start=START, minutes=MINUTES, groups=groups, pools=[pool], limits=()).compute().queues
    return Result(sum(queue.late_runs), queue.max_wait)


def random_mix(seed):
    rng = random.Random(seed)
    count = rng.choice([1, 2, 4, 8, 16, 30, 50])
    floods = []
    for number in range(count):
        computes = rng.random() < 0.7
        floods.append(
            Flood(
                target=f"job{number}",
                runs=rng.choice([1, 1, 2, rng.randint(1, (120 if computes else 600) // count)]),
                seconds=rng.choice([1, 3, 8, 25]) * rng.uniform(0.8, 1.2),
                computes=computes,
                priority=rng.choice([5, 5, 5, 5, 9]),
                due=rng.choice([0, 0, 0, 60]),
            )
        )
    return floods, rng.choice([2, 2, 4, 8])


def is_close(predicted, real):
    """Return whether a forecast is within the tolerance that docs/guides/operating/scaling.md states."""
    has_runs = predicted.late_runs == pytest.approx(real.late_runs, rel=0.25, abs=5)
    return has_runs and predicted.max_wait == pytest.approx(real.max_wait, rel=0.3, abs=5)


@pytest.mark.parametrize(
    "seeds", [range(40), pytest.param(range(40, 400), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_the_forecast_agrees_with_the_rule_for_places_on_random_mixes(seeds):
    results = {seed: (predict(*random_mix(seed)), play(*random_mix(seed))) for seed in seeds}
    assert sum(real.late_runs > 0 for _, real in results.values()) > len(seeds) / 3
    assert {seed: pair for seed, pair in results.items() if not is_close(*pair)} == {}


def test_the_forecast_keeps_many_cpu_bound_targets_apart():
    reports = [Flood(f"report{number}", 1, 25) for number in range(30)]
    real = play(reports, cores=2)
    assert real.late_runs > 0
    assert predict(reports, cores=2) == pytest.approx(real, abs=0.5)


def test_cpu_bound_bursts_stay_late_after_the_simulation_has_used_its_steps(monkeypatch):
    floods = [Flood(f"report{number}", 1, 3, due=due) for due in (0, 60, 120) for number in range(30)]
    monkeypatch.setattr(processors, "RULE_STEPS", simulation.MAX_STEPS)
    predicted, real = predict(floods, cores=2), play(floods, cores=2)
    assert 0 < real.late_runs <= predicted.late_runs < len(floods)
    assert predicted.max_wait == pytest.approx(real.max_wait, rel=0.5)
