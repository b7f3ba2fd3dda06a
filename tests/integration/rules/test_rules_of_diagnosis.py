"""In each state of the system, all pages, commands and the API name the same cause."""

import re
from collections.abc import Callable
from datetime import timedelta
from typing import NamedTuple

import pytest
from support import obstacles, terminals
from support import system_problems as states
from support.callers import KEY
from support.views import ALL_IS_WELL, Views, words

from app import shards
from app.enums import ObstacleKind
from app.models import Node
from app.problems import kinds

YEARLY = {"type": "interval", "every": 365 * 86_400}


class State(NamedTuple):
    kind: str
    doctor: str
    """The level and the subject of its finding."""
    enter: Callable | None = None
    """None for the obstacle of a task."""
    stops_task: bool = True
    incident: str | None = None
    """The text of the incident that the overview shows instead, because it lists each problem once."""


STATES = [
    State("commits_stalled", "problem beats", states.stalled_commits),
    State("no_beat", "problem beats", states.no_beat),
    State("wrong_clock", "problem clock", states.reported("beat", clock_ahead=-3600)),
    State("clock_skew", "warning database", states.clock_skew, stops_task=False),
    State("broker_unavailable", "problem broker", states.no_broker, stops_task=False),
    State("broker_unavailable", "problem broker", states.broker_alarm, stops_task=False),
    State("broker_unavailable", "problem broker", states.workers_without_broker, stops_task=False),
    State("workers_down", "problem queues", states.no_workers),
    State("workers_down", "problem queues", states.reported("worker", draining=True)),
    State("worker_stalled", "problem workers", states.reported("worker", is_stalled=True)),
    State("queue_undeclared", "problem queues", states.undeclared_queue),
    State("queue_stuck", "problem queues", states.busy_for(6, 50)),
    State("queue_behind", "warning queues", states.busy_for(6, 11), stops_task=False),
    State("broken_module", "problem targets", states.unused_broken_module, stops_task=False),
    State("no_bucket", "problem beats", states.reported("beat", buckets=[]), stops_task=False),
    State("no_contact", "warning workers", states.lost_worker, stops_task=False),
    State("machine_absent", "problem machines", states.absent_machine, stops_task=False),
    State("duplicate_machine", "warning machines", states.duplicate_machine, stops_task=False),
    State("outdated_client", "warning workers", states.outdated_client, stops_task=False),
    State("connection_limit", "warning database", states.reached_connection_limit, stops_task=False),
    State("disk_nearly_full", "warning disk", states.nearly_full_disk, stops_task=False),
    State("backup_overdue", "problem backup", states.overdue_backup, stops_task=False),
    State("contact_failing", "problem channels", states.failing_contact, stops_task=False),
    State("old_snapshot", "warning snapshot", states.old_snapshot, stops_task=False),
    State(
        "auto_paused",
        "warning tasks",
        states.unreadable_task,
        stops_task=False,
        incident="unreadable Paused by Punctual: its slots cannot be computed",
    ),
    State("no_worker", "problem queues"),
    State("unknown_target", "problem targets"),
    State("broken_module", "problem targets"),
    State("commands_off", "problem targets"),
    State("arguments", "warning tasks"),
    State("secret", "warning tasks"),
    State("private_address", "warning tasks"),
    State("placeholder", "warning tasks"),
    State("missing_file", "warning tasks"),
    State("predecessor_failing", "warning tasks"),
    State("predecessor_paused", "warning tasks"),
    State("predecessor_deleted", "warning tasks"),
    State("awaited_task", "warning tasks"),
]


@pytest.fixture
def views(system, browser, url, monkeypatch):
    for name, value in {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "NO_COLOR": "1"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("PUNCTUAL_KEY_FILE", raising=False)
    states.age_processes()
    return Views(system, browser)


@pytest.fixture
def task(system):
    task = system.create(0, name="yearly", schedule=YEARLY)
    system.run_until(lambda: system.get("/cluster")["queues"][0]["canary_age"] is not None)
    return task


def check_all_views(views, state, task):
    found = views.obstacles()
    assert {each["kind"] for each in found} == {state.kind}
    assert {f"{each.level} {each.subject}" for each in views.doctor()} == {state.doctor}
    message, remedy = words(found[0]["message"]), words(found[0]["remedy"])
    for name, text in views.of_system().items():
        if name == "overview" and state.incident:
            assert state.incident in words(text)
            assert message not in words(text)
        else:
            assert message in words(text), name
            assert remedy in words(text), name
        assert not ALL_IS_WELL.search(text), name
    for name, text in views.of_task(task).items():
        expected = message.removeprefix(words("The arguments do not fit:")).strip() if name == "list" else message
        assert (expected in words(text)) == state.stops_task, name
        assert not (state.stops_task and "Healthy" in text), name


def test_the_table_has_each_kind():
    assert {state.kind for state in STATES} == set(kinds.OF_KIND) >= set(ObstacleKind)


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES, ids=lambda state: state.kind)
def test_all_views_name_the_same_cause_until_its_repair(system, views, task, configure, state):
    if state.enter:
        with state.enter(system, task):
            check_all_views(views, state, task)
    else:
        case = obstacles.CASES[state.kind](system, configure)
        assert [(each["message"], each["tasks"]) for each in views.obstacles()] == [(case.message, 1)]
        check_all_views(views, state, case.task)
        case.repair()
    system.run_until(lambda: not views.obstacles(), within=60, step=3)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_healthy_system_shows_nothing(system, views, task):
    system.post(f"/tasks/{task['id']}/run")
    system.ended(task)
    assert views.obstacles() == views.doctor() == []
    assert views.terminal().startswith("✓ All parts are working.")
    for address in ("/", "/cluster"):
        assert 'class="health ok"' in views.page(address)
    for text in views.of_task(task).values():
        assert "notice problem" not in text
        assert "Healthy" in text


def test_an_outage_stops_no_paused_task_and_leaves_none_healthy(system, views, task):
    paused = system.post(f"/tasks/{system.create(schedule=YEARLY)['id']}/pause")
    system.post(f"/tasks/{task['id']}/run")
    system.ended(task)
    system.beat.stop()
    assert "healthy" not in views.page("/")
    assert "No beat" not in views.page(f"/tasks/{paused['id']}")
    for text in views.of_task(task).values():
        assert "Healthy" not in text
        assert "Stopped" in text


def test_a_restricted_key_learns_that_its_queue_is_stuck_but_nothing_about_others(system, views, task, visitor):
    system.create(queue="of-other-people")
    system.worker.broken_modules = {"jobs": "a line of their code"}
    restricted = Views(system, visitor("viewer", queues=["default"]))
    with states.busy_for(6, 50)(system, task):
        assert "Queue default does not execute runs" in restricted.page(f"/tasks/{task['id']}")
        for hidden in ("of-other-people", "a line of their code"):
            assert hidden in views.page("/cluster")
            assert hidden not in restricted.page("/cluster")


@pytest.mark.parametrize("shard_count", [2])
def test_a_shard_without_a_beat_stops_only_its_own_tasks(system, views, task):
    stopped = system.create(1, schedule=YEARLY)
    system.beats[1].stop()
    message = "No beat is running, so no task starts."
    assert views.messages() == [f"Shard 1: {message}"]
    for name, text in views.of_system().items():
        assert message in text, name
    assert "PUNCTUAL_SHARD=1" in views.page(f"/tasks/{stopped['id']}")
    assert message not in views.page(f"/tasks/{task['id']}")
    system.beats[shards.FIRST].stop()
    assert views.messages() == [message]


def test_new_processes_are_not_blamed_for_an_old_canary_or_for_their_buckets(system, views, task):
    system.advance(3_000)
    for kind in ("beat", "worker"):
        states.change_nodes(kind, started_at=system.clock.now(), seen_at=system.clock.now())
    states.change_nodes("beat", details=Node.details.concat({"buckets": []}))
    assert views.obstacles() == []
    states.age_processes()
    assert {each["kind"] for each in views.obstacles()} == {"queue_stuck", "no_bucket"}


def test_a_replaced_worker_that_was_killed_is_no_problem(system, views):
    system.add_worker()
    system.worker.kill()
    states.pass_time(system, 6)
    assert [worker["present"] for worker in system.get("/cluster")["workers"]] == [False, True]
    assert views.obstacles() == []


def test_a_terminal_shows_buckets_on_request_and_a_pipe_keeps_its_tables(system, views, punctual):
    system.worker.stop()
    plain = views.terminal()
    assert plain.startswith("✗ No worker is running")
    assert not any(word in plain for word in ("BUCKETS", "leader", "punctual.dead"))
    assert "BUCKETS" in views.terminal("--buckets")
    piped = punctual("system")
    assert piped.stdout.split()[:4] == ["BEAT", "PRESENT", "ROLE", "BUCKETS"]
    assert piped.stdout.splitlines()[-1].startswith("punctual.dead")
    assert piped.stderr.startswith("problem: No worker is running")


@pytest.mark.parametrize(("is_stopped", "cause"), [(True, "No beat was running"), (False, "Beats were late")])
def test_runs_that_catch_up_after_a_stop_name_it_and_offer_no_pause(system, views, is_stopped, cause):
    for _ in range(2):
        system.create(schedule=YEARLY | {"anchor": system.clock.at(10)})
    if is_stopped:
        system.beat.stop()
    system.advance(timedelta(minutes=7).total_seconds())
    if is_stopped:
        system.beat.start()
    system.run_until(lambda: system.get("/incidents")["items"], within=120, step=3)
    overview = views.page("/")
    assert cause in overview
    assert "Pause 2 tasks" not in overview


@pytest.mark.thorough
@pytest.mark.parametrize("state", [states.nearly_full_disk, states.absent_machine])
def test_the_overview_counts_no_paused_task_for_the_incident_of_a_system_problem(system, views, task, browser, state):
    with state(system, task):
        overview = browser.get("/").text
    assert "The system needs attention" in overview
    assert "paused with open incidents" not in overview


@pytest.mark.thorough
def test_a_terminal_calls_no_problem_of_the_system_a_pause(system, views, task):
    with states.unused_broken_module(system, task):
        _, incidents = terminals.call(["incidents"], columns=200)
        assert re.search(r"punctual\.module\.jobs +module .*SyntaxError", incidents)
        assert "paused" not in views.terminal()
