"""Every chore finishes 100 and 1,000 due items in bounded transactions. `support.crowds.scenes` makes them due.

A transaction that grows with the due work exceeds its time limit one day, and is then repeated unchanged for ever.

A new chore is measured automatically, and needs a scene there.
"""

import inspect
import re

import pytest
from support import receivers
from support.crowds import scenes
from support.crowds.crowd import Crowd
from support.crowds.meter import Meter

SMALL, LARGE = 100, 1_000

MAX_STATEMENTS = 250
"""The most statements of one transaction. With 5 ms for each, it needs a fifth of its time limit."""

LINEAR_MARGIN = 1.2
"""A small crowd may just fit into its batches."""

LARGE_BATCHES = (
    "app.access.audit_log.BATCH",
    "app.monitoring.late_runs.MAX_LATE_TASKS",
    "app.monitoring.recovery.BATCH",
    "app.monitoring.statistics.rollups.CREATED_PER_BATCH",
    "app.notifications.sender.MAX_INCIDENTS",
)
"""These bounds are lowered, so that the large crowd exceeds them."""

WRITES_ALL_ROWS = {
    "watch_gates": "one narrow row for each app, and a gate that it left out would close",
    "retention": "its batches have thousands of rows",
}

WITHOUT_ITEMS = {
    "admit_limited": "passes names to the admitter",
    "announce": "writes the beat's own row",
    "contact": "writes one row",
    "delete_old_carriers": "changes a few narrow rows, once after the upgrade",
    "find_work": "one query",
    "forecaster": "stores one forecast, see test_forecast_at_scale.py",
    "forerunner": "reads Redis, and fires parts of a bounded size, see test_early_firing.py",
    "make_partitions": "a fixed number of months",
    "recount_tables": "a fixed number of tables",
    "watch_broker": "changes one incident",
    "watch_disk": "changes two incidents",
    "watch_machines": "a single server has few machines, and their incidents change in batches",
    "watch_reports": "reads one canary",
    "watch_vanished": "compares a fixed number of processes",
}
"""The chores that need no scene. Like all others, they get a measured turn after each scene."""


@pytest.fixture
def play(make_system, configure, monkeypatch):
    """Return a function that plays a scene, and returns the cost of each chore."""
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    for name in LARGE_BATCHES:
        monkeypatch.setattr(name, LARGE // 2)

    def call(scene, size):
        with receivers.sink() as sink, make_system() as system, pytest.MonkeyPatch.context() as patch:
            crowd = Crowd(system, Meter(patch), size, sink, configure)
            scene(crowd)
            crowd.turn_all()
        return crowd.meter.costs

    return call


def find_excesses(small, large):
    for name, cost in large.items():
        if cost.longest.total() > MAX_STATEMENTS:
            yield f"{name}: {cost.longest.total()} statements in a transaction, mostly {cost.longest.most_common(2)}"
        if cost.most_rows >= LARGE and name not in WRITES_ALL_ROWS:
            yield f"{name}: one statement writes {cost.most_rows} rows"
        if cost.statements > small[name].statements * LARGE / SMALL * LINEAR_MARGIN:
            yield f"{name}: {small[name].statements} statements, then {cost.statements}"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("scene", "shard_count"), scenes.ALL.items())
def test_chores_finish_a_crowd_in_bounded_transactions_with_linear_statements(play, scene):
    excesses = list(find_excesses(play(scene, SMALL), play(scene, LARGE)))
    assert not excesses, "\n".join(excesses)


@pytest.mark.thorough
@pytest.mark.parametrize("shard_count", [2])
def test_each_chore_and_routine_of_a_beat_has_a_scene(play):
    chores = set(play(lambda _crowd: None, size=0))
    source = "".join(map(inspect.getsource, [*scenes.ALL, scenes.admit]))
    finished = set(re.findall(r'crowd\.finish\("(\w+)"', source))
    assert chores - finished == WITHOUT_ITEMS.keys(), "give the new chore due work in support/crowds/scenes.py"
