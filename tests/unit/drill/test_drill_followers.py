"""The drill finds followers that are lost, or that no run has caused."""

from datetime import UTC, datetime, timedelta

from drill import checker, followers
from drill.history import Answer, Call, History, Operation
from drill.run_records import Row
from drill.violations import Violation

SLOT = datetime(2026, 1, 1, tzinfo=UTC)
END = SLOT + timedelta(minutes=5)
CREATED = {"operation": Operation.REGISTER, "requested_at": SLOT, "answered_at": SLOT, "answer": Answer.ACKNOWLEDGED}
HISTORY = History(calls=(Call(task="load", schedule={"type": "after", "task": "extract"}, **CREATED),))


def slots_after(state):
    return followers.slots(HISTORY, [Row(run="1", task="extract", slot=SLOT, state=state, finished_at=END)])


def test_a_follower_is_due_at_the_end_of_a_success_and_lost_without_a_start():
    [slot] = slots_after("succeeded")
    assert (slot.task, slot.at, slot.due) == ("load", SLOT, END)
    assert checker.check([slot], [], [], until=END + timedelta(seconds=9)).valid
    assert checker.check([slot], [], [], until=END + timedelta(seconds=11)).lost == 1


def test_a_follower_of_a_failed_run_is_a_phantom():
    verdict = checker.check(slots_after("failed"), [Row(run="2", task="load", slot=SLOT)], [], until=END)
    assert verdict.counts[Violation.PHANTOM] == 1
