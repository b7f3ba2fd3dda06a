"""Verdicts of the checker about slots, runs and starts. Times are seconds after noon. The checks are made at 100 s."""

from collections import Counter
from dataclasses import replace
from datetime import timedelta

import pytest
from support.drill_records import FAULT, UNTIL, at, row, slot, start

from drill import cross_check, expected_slots
from drill.checker import check
from drill.expected_slots import Requirement
from drill.history import Answer, Call, History, Operation, Policy
from drill.run_records import Attempt
from drill.violations import Violation


def lost_attempt(number):
    return Attempt(attempt=number, worker="w", started_at=at(50), finished_at=at(51), outcome="lost")


def judge(slots, rows, starts, faults=()):
    return check(slots, rows, starts, faults=faults, until=at(UNTIL))


VALID = {
    "on time": ([slot(50)], [row(50)], [start(50.01)]),
    "prepared early, and recorded as fired and published exactly at the slot": (
        [slot(50)],
        [row(50, fired_at=at(50), published_at=at(50), started_at=at(50))],
        [start(50)],
    ),
    "as late as allowed": ([slot(50)], [row(50)], [start(60)]),
    "earlier by less than the tolerance": ([slot(50)], [row(50)], [start(49.96)]),
    "a past slot, started right after the answer to its creation": ([slot(10, due=50)], [row(10)], [start(51)]),
    "a past slot, started before the answer to its creation": ([slot(10, due=50)], [row(10)], [start(49)]),
    "may still start": ([slot(91)], [row(91, state="queued", claimed=False)], []),
    "started shortly before the check": ([slot(91)], [row(91, state="running")], [start(91)]),
    "started in a batch, which records that later": (
        [slot(91)],
        [row(91, state="running", claimed=False)],
        [start(91)],
    ),
    "optional and not started": ([slot(50, Requirement.MAY)], [], []),
    "optional and started": ([slot(50, Requirement.MAY)], [row(50)], [start(50)]),
    "optional and started late": ([slot(50, Requirement.MAY)], [row(50)], [start(70)]),
    "optional and skipped": ([slot(50, Requirement.MAY)], [row(50, state="skipped", claimed=False)], []),
    "paused and recorded as skipped": ([slot(50, Requirement.PAUSED)], [row(50, state="skipped", claimed=False)], []),
    "paused and not recorded": ([slot(50, Requirement.PAUSED)], [], []),
    "two starts in two attempts": (
        [slot(50)],
        [row(50, attempt=2, attempts=(lost_attempt(1),))],
        [start(50), start(55)],
    ),
    "cancelled, because its task was deleted": (
        [slot(50, cancelled=52)],
        [row(50, state="cancelled", reason="task_deleted", claimed=False)],
        [],
    ),
    "not recorded, because its task was deleted": ([slot(50, cancelled=52)], [], []),
}


@pytest.mark.parametrize("name", VALID)
def test_no_violation_is_found_in_valid_records(name):
    verdict = judge(*VALID[name])
    assert verdict.violations == ()
    assert verdict.valid


INVALID = {
    "no run and no start": ([slot(50)], [], [], [Violation.LOST]),
    "recorded and never started": ([slot(50)], [row(50, state="pending", claimed=False)], [], [Violation.LOST]),
    "recorded as succeeded and never started": ([slot(50)], [row(50)], [], [Violation.LOST]),
    "cancelled long after it was due": (
        [slot(50, cancelled=70)],
        [row(50, state="cancelled", claimed=False)],
        [],
        [Violation.LOST],
    ),
    "cancelled without a request": ([slot(50)], [row(50, state="cancelled", claimed=False)], [], [Violation.LOST]),
    "skipped though it must start": ([slot(50)], [row(50, state="skipped", claimed=False)], [], [Violation.MISSED]),
    "counted as missed by a later run": ([slot(50), slot(52)], [row(52, missed=1)], [start(52)], [Violation.MISSED]),
    "late": ([slot(50)], [row(50)], [start(60.1)], [Violation.LATE]),
    "a past slot, started late after the answer to its creation": (
        [slot(10, due=50)],
        [row(10)],
        [start(61)],
        [Violation.LATE],
    ),
    "early": ([slot(50)], [row(50)], [start(49.9)], [Violation.EARLY]),
    "recorded twice": ([slot(50)], [row(50), row(50, run="s", claimed=False)], [start(50)], [Violation.RECORDED_TWICE]),
    "executed twice": ([slot(50)], [row(50)], [start(50), start(51)], [Violation.EXECUTED_TWICE]),
    "executed twice, and a second attempt is only waiting": (
        [slot(50)],
        [row(50, state="retrying", attempt=1, attempts=(lost_attempt(1),))],
        [start(50), start(51)],
        [Violation.EXECUTED_TWICE, Violation.UNENDED],
    ),
    "recorded and executed twice": (
        [slot(50)],
        [row(50), row(50, run="s")],
        [start(50), start(50, run="s")],
        [Violation.RECORDED_TWICE, Violation.EXECUTED_TWICE],
    ),
    "a run without a slot": ([], [row(50)], [], [Violation.PHANTOM]),
    "a run without a slot that started": (
        [slot(52)],
        [row(50), row(52, run="s")],
        [start(50), start(52, "s")],
        [Violation.PHANTOM],
    ),
    "a start without a run": ([slot(50)], [row(50)], [start(50), start(51, run="unknown")], [Violation.PHANTOM]),
    "a start that is not recorded": ([slot(50)], [], [start(50)], [Violation.LOST, Violation.PHANTOM]),
    "a start while paused": ([slot(50, Requirement.PAUSED)], [row(50)], [start(50)], [Violation.PHANTOM]),
    "recorded as a run while paused": (
        [slot(50, Requirement.PAUSED)],
        [row(50, state="queued")],
        [],
        [Violation.PHANTOM],
    ),
    "still running": ([slot(50)], [row(50, state="running")], [start(50)], [Violation.UNENDED]),
    "started without a claim": (
        [slot(91)],
        [row(91, state="queued", claimed=False)],
        [start(91)],
        [Violation.EXECUTED_TWICE],
    ),
    "started with a replaced token": (
        [slot(50)],
        [row(50)],
        [replace(start(50), is_outdated=True)],
        [Violation.OUTDATED],
    ),
    "optional, but started early": ([slot(50, Requirement.MAY)], [row(50)], [start(49)], [Violation.EARLY]),
    "optional, but started twice": (
        [slot(50, Requirement.MAY)],
        [row(50)],
        [start(50), start(51)],
        [Violation.EXECUTED_TWICE],
    ),
}


@pytest.mark.parametrize("name", INVALID)
def test_exactly_the_expected_violations_are_found(name):
    slots, rows, starts, expected = INVALID[name]
    verdict = judge(slots, rows, starts)
    assert verdict.counts == Counter(expected)
    assert not verdict.valid
    assert len(verdict.violations) == len(expected)


IN_APP = {"t": Policy(is_in_app=True)}
SILENCE = replace(FAULT, blocks_claims=True)


@pytest.mark.parametrize(
    ("fault", "times", "attempts", "doubled"),
    [
        (FAULT, (25, 26), 2, 1),
        (SILENCE, (25, 60), 2, 0),
        (SILENCE, (25, 60), 1, 1),
        (SILENCE, (55, 60), 2, 1),
    ],
    ids=["claims are answered", "no answer", "no answer, and not recorded", "after the silence"],
)
def test_a_connected_app_may_only_repeat_a_run_while_its_claims_are_not_answered(fault, times, attempts, doubled):
    rows = [row(times[0], attempt=attempts, attempts=tuple(map(lost_attempt, range(1, attempts))))]
    starts = [start(time) for time in times]
    verdict = check([slot(times[0])], rows, starts, faults=[fault], policies=IN_APP, until=at(UNTIL))
    assert verdict.counts == Counter({Violation.EXECUTED_TWICE: doubled})


@pytest.mark.parametrize(("time", "counts"), [(91, {}), (50, {Violation.UNENDED: 1})])
def test_an_app_without_a_claim_has_time_to_report_a_start(time, counts):
    rows = [row(time, state="queued", claimed=False)]
    assert check([slot(time)], rows, [start(time)], policies=IN_APP, until=at(UNTIL)).counts == counts


def test_the_description_of_a_violation_names_the_slot_and_its_run():
    [description] = judge([slot(50)], [row(50, state="pending", claimed=False)], []).violations
    assert description == "lost: t at 2026-06-01 12:00:50.000000 (run r, attempt 1) never started: its run is pending"


def test_all_violations_are_counted_and_described():
    verdict = judge([slot(n) for n in range(50)], [], [])
    assert verdict.lost == 50
    assert len(verdict.violations) == 50


FAULTS = {
    # due, started, worst lateness during the fault, last start after the repair, whether the fault excuses the lateness
    "due long before the fault": (5, 16, 0, 0, False),
    "due shortly before the fault": (15, 45, 0, 5, True),
    "due and started during the fault": (21, 33, 12, 0, True),
    "due during the fault and started after the repair": (25, 47, 22, 7, True),
    "due shortly after the repair": (49, 61, 0, 0, True),
    "due long after the repair": (51, 62, 0, 0, False),
}


@pytest.mark.parametrize("name", FAULTS)
def test_lateness_caused_by_a_fault_is_only_limited_by_the_bound_of_that_fault(name):
    due, started, worst, after_repair, excused = FAULTS[name]
    verdict = judge([slot(due)], [row(due)], [start(started)], [FAULT])
    [fault] = verdict.faults
    assert (fault.worst, fault.after_repair) == (worst, after_repair)
    assert verdict.late == 1
    assert verdict.worst == started - due
    assert verdict.worst_without_fault == (0 if excused else started - due)
    assert verdict.valid == excused


def test_a_fault_excuses_neither_lost_slots_nor_double_executions():
    verdict = judge([slot(25), slot(30)], [row(30)], [start(50), start(51)], [FAULT])
    assert verdict.counts == Counter([Violation.LOST, Violation.EXECUTED_TWICE])
    assert (verdict.lost, verdict.doubled) == (1, 1)


def test_a_slot_delayed_by_a_fault_may_be_cancelled_later_than_usual():
    rows = [row(25, state="cancelled", claimed=False)]
    assert judge([slot(25, cancelled=45)], rows, [], [FAULT]).valid
    assert not judge([slot(25, cancelled=55)], rows, [], [FAULT]).valid


def test_the_counts_of_a_verdict_match_the_records():
    slots = [slot(n) for n in range(21, 31)] + [slot(60, Requirement.MAY), slot(95)]
    rows = [row(n, run=f"r{n}") for n in range(21, 31)]
    starts = [start(45 if n < 25 else n + 0.5, run=f"r{n}") for n in range(21, 31)]
    verdict = judge(slots, rows, starts, [FAULT])
    assert (verdict.slots, verdict.on_time, verdict.late, verdict.lost) == (10, 6, 4, 0)
    [fault] = verdict.faults
    assert (fault.slots, fault.on_time, fault.late, fault.worst, fault.after_repair) == (10, 6, 4, 24, 5)
    assert verdict.valid


@pytest.mark.parametrize(("slow", "p99"), [(0, 0.5), (1, 0.5), (2, 5)])
def test_p99_is_the_lateness_that_99_percent_of_the_slots_of_a_fault_do_not_exceed(slow, p99):
    within = [20 + n / 10 for n in range(100)]
    rows = [row(n, run=f"r{n}") for n in (*within, 90)]
    starts = [start(n + (5 if place < slow else 0.5), run=f"r{n}") for place, n in enumerate(within)]
    verdict = judge([slot(n) for n in (*within, 90)], rows, [*starts, start(99, run="r90")], [FAULT])
    assert verdict.faults[0].p99 == p99


ASSIGNMENTS = {
    "one start for each slot": ([0, 5, 10], [0, 5, 10], 3),
    "one start is missing": ([0, 20, 40], [0, 40], 2),
    "one start too many": ([0, 20], [0, 1, 20], 2),
    "late, but within the bound": ([0, 5], [9, 15], 2),
    "too late": ([0], [10.1], 0),
    "too early": ([5], [4.9], 0),
    "a start that may belong to either of two slots": ([0, 5], [6], 1),
    "two starts after two slots": ([0, 5], [6, 7], 2),
}


@pytest.mark.parametrize("name", ASSIGNMENTS)
def test_as_many_starts_as_possible_are_assigned_to_windows(name):
    slots, starts, expected = ASSIGNMENTS[name]
    windows = [(at(n - 0.05), at(n + 10)) for n in slots]
    assert len(cross_check.assign(windows, [at(n) for n in starts])) == expected


@pytest.mark.parametrize(
    ("checker_counts", "disagreements"),
    [
        (cross_check.TaskCounts(in_time=1, starts=1), 0),
        (cross_check.TaskCounts(in_time=2, starts=1), 1),  # the checker counted a start that does not exist
        (cross_check.TaskCounts(in_time=1, starts=0), 1),  # the checker overlooked a start
    ],
)
def test_the_cross_check_finds_wrong_counts_of_the_checker(checker_counts, disagreements):
    messages = cross_check.disagreements(
        [slot(50), slot(70)],
        [start(50)],
        {"t": checker_counts},
        bound=timedelta(seconds=10),
        early=timedelta(seconds=0.05),
    )
    assert len(list(messages)) == disagreements


def call_with_interval(operation, seconds, answer, anchor):
    schedule = {"type": "interval", "every": 10, "anchor": at(anchor).isoformat()}
    return Call(
        task="t",
        operation=operation,
        requested_at=at(seconds),
        answered_at=at(seconds + 1),
        answer=answer,
        schedule=schedule,
    )


@pytest.mark.parametrize(("missed", "violation"), [(2, Violation.MISSED), (1, Violation.LOST)])
def test_after_a_change_without_an_answer_a_run_covers_missed_slots_of_its_own_schedule(missed, violation):
    created = call_with_interval(Operation.REGISTER, 15, Answer.ACKNOWLEDGED, anchor=0)
    changed = call_with_interval(Operation.CHANGE, 23, Answer.UNKNOWN, anchor=5)
    slots = expected_slots.slots(History(calls=(created, changed)), until=at(41))

    verdict = judge(slots, [row(40, missed=missed)], [start(40)])

    assert [each.at for each in slots if each.requirement == Requirement.MUST] == [at(20)]
    assert verdict.counts == Counter([violation])
