"""Slots that wait with `catchup: all`. PostgreSQL is real, its clock is moved, and workers are simulated."""

from datetime import timedelta

import pytest
from support import executor
from support.firing import fire, now, recorded, trust_clock
from support.incident_rows import find_incidents, find_late_runs

from app import db
from app.enums import NodeKind
from app.models import Limit, Target
from app.monitoring import nodes
from app.monitoring.statistics import rollups
from app.runs import attempts
from app.schedules import policies
from beat.chores.repairs import Repairs

EVERY = 10
WORKER = "w@h"
SENT, HELD, SKIPPED = ("queued", None), ("pending", "run"), ("skipped", "overlap")


@pytest.fixture
def slot(database):
    trust_clock()
    return now().replace(microsecond=0) + timedelta(seconds=5)


@pytest.fixture
def move_to(set_clock, slot):
    """Return a function that stops PostgreSQL's clock at the slot with this number."""
    return lambda number: set_clock(f"timestamptz '{slot + timedelta(seconds=number * EVERY)}'")


@pytest.fixture
def make(create, slot, move_to):
    def call(policy="all", window=3600, **changed):
        move_to(-0.1)
        schedule = {"type": "interval", "every": EVERY, "anchor": slot.isoformat()}
        catchup = {"policy": policy, "window": timedelta(seconds=window)}
        return create(**{"schedule": schedule, "starts_at": slot, "overlap": "skip", "catchup": catchup} | changed)

    return call


@pytest.fixture
def fire_slots(move_to, postbox):
    """Return a function that fires slots on time. It calls `before` at each of them."""

    def call(task, numbers, before=lambda: None):
        for number in numbers:
            move_to(number)
            before()
            fire(postbox.publish, [task.id])

    return call


def work(uptime=timedelta(hours=1)):
    """Show a worker that has the target and executes something."""
    with db.transaction() as session:
        nodes.announce(session, NodeKind.WORKER, WORKER, uptime, {"queues": ["default"], "processes": 1})
        session.merge(Target(name="debug.echo", queue="default", signature="", documentation="", last_seen_at=now()))
    attempts.renew(WORKER, [])


def states(task):
    return [(run.state, run.reason or run.waits_for) for run in recorded(task)]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_slots_without_a_worker_are_kept_and_start_in_order(make, fire_slots, postbox, overlap):
    task = make(overlap=overlap)
    fire_slots(task, range(4))
    assert states(task) == [SENT, HELD, HELD, HELD]
    for number, run in enumerate(recorded(task)):
        assert postbox.runs[number:] == [run.id]
        assert executor.claim(postbox.sent[-1].reference, WORKER)
        assert executor.succeed(postbox.sent[-1].reference, None)
        Repairs(postbox).publish_held()


def test_the_incident_of_kept_slots_names_the_missing_worker(make, fire_slots, move_to, slot):
    task = make()
    for numbers in (range(3), range(3, 6)):
        fire_slots(task, numbers)
        with db.transaction() as session:
            rollups.reopen(session, [run.scheduled_for for run in recorded(task)])
        find_late_runs()
    [incident] = find_incidents()
    assert (incident.kind, incident.occurrences, incident.cause) == ("late", 4, "Queue default has no worker")


@pytest.mark.parametrize("policy", ["latest", "none"])
def test_with_other_policies_the_first_run_waits_and_later_slots_are_overlaps(make, fire_slots, policy):
    task = make(policy)
    fire_slots(task, range(3))
    assert states(task) == [SENT, SKIPPED, SKIPPED]


def test_slots_are_kept_while_a_kept_run_executes(make, fire_slots, postbox):
    task = make()
    fire_slots(task, range(2))
    assert executor.claim(postbox.sent[0].reference, WORKER)
    fire_slots(task, range(2, 4), before=work)
    assert executor.succeed(postbox.sent[0].reference, None)
    fire_slots(task, [4], before=work)  # between two kept runs
    assert states(task) == [("succeeded", None), HELD, HELD, HELD, HELD]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
def test_slots_are_kept_while_a_single_missed_slot_executes(make, fire_slots, postbox, slot, overlap):
    task = make(overlap=overlap, schedule={"type": "interval", "every": 3 * EVERY, "anchor": slot.isoformat()})
    fire_slots(task, [2], before=work)
    assert executor.claim(postbox.sent[0].reference, WORKER)
    fire_slots(task, [3, 6], before=work)
    assert states(task) == [("running", None), HELD, HELD]


@pytest.mark.parametrize(("overlap", "later"), [("skip", [SKIPPED, SKIPPED]), ("queue", [HELD, SKIPPED])])
def test_the_overlap_policy_applies_again_only_after_the_line(*, make, fire_slots, move_to, postbox, overlap, later):
    def start_next(at):
        move_to(at)
        assert executor.succeed(postbox.sent[-1].reference, None)
        Repairs(postbox).publish_held()
        assert executor.claim(postbox.sent[-1].reference, WORKER)

    task = make(overlap=overlap)
    fire_slots(task, range(3))
    assert executor.claim(postbox.sent[0].reference, WORKER)
    start_next(2.4)
    start_next(2.8)
    fire_slots(task, [3], before=work)
    assert states(task)[2:] == [("running", None), HELD]

    start_next(3.2)
    assert executor.succeed(postbox.sent[-1].reference, None)
    fire_slots(task, [4], before=work)
    assert executor.claim(postbox.sent[-1].reference, WORKER)
    fire_slots(task, [5, 6], before=work)
    assert states(task)[4:] == [("running", None), *later]


def test_slots_are_kept_after_the_worker_of_a_running_attempt_fell_silent(make, fire_slots, postbox):
    task = make()
    fire_slots(task, [0], before=work)
    assert executor.claim(postbox.sent[0].reference, WORKER)
    fire_slots(task, [1])
    assert states(task) == [("running", None), HELD]


@pytest.mark.parametrize(("uptime", "second"), [(3600, SKIPPED), (1, HELD)], ids=["busy", "just returned"])
def test_a_run_that_waits_its_turn_at_a_busy_worker_builds_no_backlog(make, fire_slots, uptime, second):
    task = make()
    fire_slots(task, [0])
    fire_slots(task, [1], before=lambda: work(timedelta(seconds=uptime)))
    assert states(task) == [SENT, second]


def test_a_run_that_waits_for_its_limit_keeps_slots_only_without_a_worker(make, fire_slots):
    with db.transaction() as session:
        session.add(Limit(name="few", concurrency=1))
    task = make(limit="few")
    fire_slots(task, range(2), before=work)
    fire_slots(task, [2])
    assert states(task) == [("pending", "limit"), SKIPPED, HELD]


def test_no_slot_is_kept_for_an_app_whose_run_may_be_executing(make, fire_slots, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")
    task = make(target="shop.sell")
    fire_slots(task, range(2))
    assert states(task) == [SENT, SKIPPED]


@pytest.mark.slow
@pytest.mark.parametrize(("window", "kept"), [(25, 3), (3600, policies.MAX_CATCHUP)])
def test_the_oldest_kept_slots_are_missed_beyond_the_window_and_the_maximum(make, fire_slots, window, kept):
    task = make(window=window)
    fire_slots(task, range(kept + 3))
    assert states(task) == [SENT] + [("skipped", "missed")] * 2 + [HELD] * kept
    [incident] = find_incidents(kind="missed")
    assert incident.occurrences == 2
