"""The drill excuses a late run during the outage of a shard only if the run needs that shard."""

from datetime import UTC, datetime, timedelta

from drill import checker, runner, shard_needs
from drill.expected_slots import Requirement, Slot
from drill.faults import Bound
from drill.history import Answer, Call, History, Operation, Policy
from drill.recorder import Start
from drill.run_records import Row
from drill.violations import Violation

AT = datetime(2030, 1, 1, tzinfo=UTC)
POLICIES = {"limited 0": Policy(limit="mail"), "limited 1": Policy(limit="mail")}


def call(task, **fields):
    fields = {"answer": Answer.ACKNOWLEDGED} | fields
    return Call(task=task, operation=Operation.REGISTER, requested_at=AT, answered_at=AT, **fields)


HISTORY = History(calls=(call("follower 1", schedule={"type": "after", "task": "plain 0"}),))


def rows(*tasks):
    """Return a run of each task, in the shard that ends its name."""
    return [Row(run=task, task=task, slot=AT, shard=int(task[-1])) for task in tasks]


ROWS = rows("plain 0", "plain 1", "follower 1", "limited 0", "limited 1")


def test_only_tasks_of_other_shards_without_a_limit_or_a_predecessor_there_are_spared():
    assert shard_needs.spared(0, HISTORY, POLICIES, ROWS) == {"plain 1"}
    assert shard_needs.spared(1, HISTORY, POLICIES, ROWS) == {"plain 0"}


def test_a_load_whose_limits_or_chains_stay_in_one_shard_is_reported():
    assert shard_needs.gaps(HISTORY, POLICIES, ROWS) == []
    assert shard_needs.gaps(HISTORY, POLICIES, rows("plain 0", "plain 1", "limited 1")) == [
        "only one shard has runs of the limit mail",
        "no follower has run in another shard than its predecessor",
    ]


def check_late_run(spared):
    slot = Slot(task="plain 1", at=AT, due=AT, requirement=Requirement.MUST, kind="once")
    start = Start(at=AT + timedelta(seconds=15), run="plain 1", task="plain 1")
    fault = checker.Fault(name="f", began_at=AT, repaired_at=AT + timedelta(seconds=14), spared=frozenset(spared))
    return checker.check([slot], rows("plain 1"), [start], faults=[fault], until=AT + timedelta(minutes=5))


def test_a_fault_does_not_excuse_the_late_run_of_a_spared_task():
    assert check_late_run(spared=[]).valid
    verdict = check_late_run(spared=["plain 1"])
    assert (verdict.counts, verdict.faults[0].worst_spared) == ({Violation.LATE: 1}, 15)


def test_a_change_may_get_503_but_not_500():
    verdict = checker.check([], [], [], until=AT)
    for status, expected in ((503, []), (500, ["the API answered changes with [500]"])):
        calls = [call("t", answer=Answer.UNKNOWN, status=status)]
        result = runner.Result(fault="x", bound=Bound(no_internal_errors=True), calls=calls)
        assert runner.breaches(result, verdict) == expected
