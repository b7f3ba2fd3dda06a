"""The verdicts of `script/drill --machines`, and its agreement with the guide."""

import os
import re
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from manual.markdown import ROOT
from manual.measured import machines, store

from drill.checker import CheckedSlot, Outcome
from drill.expected_slots import Requirement, Slot
from drill.machines import command, figures
from drill.machines.scenarios import SCENARIOS
from drill.recorder import Start

GUIDE = ROOT / "docs/guides/operating/three-machines.md"


def at(second):
    return datetime(2020, 1, 1, tzinfo=UTC) + timedelta(seconds=second)


def started(task, due, start):
    slot = Slot(task=task, at=at(due), due=at(due), requirement=Requirement.MUST, kind="once")
    return CheckedSlot(slot=slot, outcome=Outcome.LATE, lateness=start - due, started_at=at(start), starts=1)


def job(run, source, start, **fields):
    return Start(at=at(start), run=run, task=run, source=source, seconds=100, **fields)


@pytest.mark.parametrize(
    ("writes", "recovered"),
    [([0.1, 30, 31, 50], 30), ([1, 2, 3, 4, 50], 0), ([], 60)],
    ids=["first outage", "later outage", "no failover"],
)
def test_only_the_outage_that_begins_with_the_fault_is_a_failover(writes, recovered):
    assert figures.recovery([at(second) for second in writes], at(0), at(60)) == at(recovered)


@pytest.mark.parametrize(
    ("task", "due", "start", "worst"), [("app", 1, 34, 4), ("app", 40, 52, 12), ("own", 1, 34, 33)]
)
def test_a_failover_excuses_only_the_wait_for_it(task, due, start, worst):
    assert figures.worst_after(at(30), [started(task, due, start)], lambda name: name == "app") == worst


def test_only_the_jobs_of_the_lost_machine_may_restart():
    stopped, repeated = job("stopped", "m2", -15, is_interrupted=True), job("repeated", "m3", -15)
    lost = job("lost", "m1", -15)
    starts = [lost, job("calm", "m2", -15), stopped, repeated, job("lost", "m2", 33), job("repeated", "m2", 33)]
    assert figures.interrupted(starts, "m1", at(0)) == [stopped, repeated]
    assert figures.interrupted(starts, None, at(0)) == [lost, stopped, repeated]


def test_only_the_jobs_of_the_lost_machine_end_with_it():
    starts = [job("lost", "m1", -15), job("calm", "m2", -15), job("after the reboot", "m1", 70)]
    assert [start.end for start in figures.ended_with_machine(starts, "m1", at(0))] == [at(0), at(85), at(170)]


def test_each_rabbitmq_version_is_set_up_once():
    names = [row.name for row in command.plan(["power", "power-3.10", "power-app"], None, None)]
    assert names == ["power", "power-app", "power", "power-3.10", "power-3.10"]


def test_the_manual_shows_the_latest_trials_and_their_missed_bounds(monkeypatch, tmp_path):
    monkeypatch.setattr(store, "MACHINES", tmp_path / "machines.json")
    counts = {"slots": 500, "lost": 0, "doubled": 0, "interrupted": 0, "api_p95": 0.1}
    for worst, broken in [(3, []), (48, ["late"]), (5, [])]:
        command.save(SCENARIOS[0], counts | {"worst": worst, "broken": broken, "passed": not broken})
    assert f"| **{SCENARIOS[0].event}** | 1,000 | 0 | 0 | 0 | 48.0 s, 5.0 s |" in machines.table()
    assert "missed its bound" in machines.table()


def test_a_row_has_only_the_trials_of_the_release_that_it_names(monkeypatch, tmp_path):
    monkeypatch.setattr(store, "MACHINES", tmp_path / "machines.json")
    trial = {"slots": 500, "lost": 0, "doubled": 0, "interrupted": 0, "api_p95": 0.1, "broken": [], "passed": True}
    monkeypatch.setattr("punctual.cli.version.read", lambda: "9.1.0")
    for scenario in SCENARIOS[:2]:
        command.save(scenario, trial | {"worst": 3, "failover": 1, "after_failover": 1})
    monkeypatch.setattr("punctual.cli.version.read", lambda: "9.2.0")
    command.save(SCENARIOS[0], trial | {"worst": 5})
    assert f"| {SCENARIOS[0].event} | 500 | 0 | 0 | 0 | 5.0 s |  |  | 0.10 s | 9.2.0 |" in machines.table()
    assert "| 0.10 s | 9.1.0 |" in machines.table()


def test_the_guide_recommends_the_settings_of_the_drills_app():
    setting = re.compile(r"^(?:app\.conf\.|keepalive = ).*", re.MULTILINE)
    app = ROOT / "tests/drill/machines/connected_app.py"
    assert setting.findall(GUIDE.read_text()) == setting.findall(app.read_text())


@pytest.mark.parametrize(("user", "variable"), [("replicator", "REDIS_REPLICATION"), ("sentinel", "REDIS_FAILOVER")])
def test_redis_has_a_user_for_failover_only_with_its_password(user, variable):
    def users(*names):
        env = {f"{name}_PASSWORD": "secret" for name in ("REDIS", "WEB", "BEAT", "WORKER", *names)}
        return subprocess.check_output(
            ["sh", ROOT / "deploy/permissions/redis.sh"], env=env | {"PATH": os.defpath}, text=True
        )

    assert f"user {user} " not in users()
    assert f"user {user} on #" in users(variable)
