"""Parts of the fault drill: the faults, the bounds for their effects, and the distribution over several machines."""

import json
import random
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from drill import __main__ as drill
from drill import checker, cpu_time, report, resource_usage, runner, scenarios
from drill.expected_slots import Requirement, Slot
from drill.faults import Bound
from drill.history import Answer, Call, Operation
from drill.recorder import Start
from drill.run_records import Row
from drill.runner import Result
from drill.violations import Violation

AT = datetime(2030, 1, 1, tzinfo=UTC)


def make_result(bound, *, slots=(), rows=(), starts=(), hits_done=(), **fields):
    """Return a result with the verdict of the checker for these records."""
    verdict = checker.check(slots, rows, starts, faults=hits_done, until=AT + timedelta(minutes=5))
    return Result(fault="x", bound=bound, verdict=verdict, hits_done=list(hits_done), **fields)


def find_breaches(result):
    return runner.breaches(result, result.verdict)


def late(seconds, *, due=0.0):
    """Return the records of one slot that started late. It was due `due` seconds after noon."""
    at = AT + timedelta(seconds=due)
    started = at + timedelta(seconds=seconds)
    return {
        "slots": [Slot(task="t", at=at, due=at, requirement=Requirement.MUST, kind="once")],
        "rows": [Row(run="r", task="t", slot=at, started_at=started, attempt_started_at=started)],
        "starts": [Start(at=started, run="r", task="t")],
    }


def fault(begin, repaired_at):
    return checker.Fault(
        name="f", began_at=AT + timedelta(seconds=begin), repaired_at=AT + timedelta(seconds=repaired_at)
    )


def test_a_result_without_problems_breaches_no_bound():
    result = make_result(
        Bound(worst=8, max_after_repair=10, restarts=False), **late(1), hits_done=[fault(-1, 0.5)], answers={"200": 9}
    )
    assert find_breaches(result) == []


def test_the_worst_lateness_is_limited():
    assert find_breaches(make_result(Bound(worst=8), **late(8.5), hits_done=[fault(-1, 1)])) == ["worst lateness 8.5 s"]


def test_the_time_from_the_repair_to_the_last_start_is_limited():
    assert find_breaches(make_result(Bound(max_after_repair=10), **late(25), hits_done=[fault(-1, 12)])) == [
        "last start 13.0 s after the repair"
    ]


def test_slots_that_were_due_after_the_repair_must_not_be_late():
    assert find_breaches(make_result(Bound(max_after_repair=10), **late(11, due=5), hits_done=[fault(-1, 1)])) == [
        "1 late slots that were due after the repair"
    ]


def test_a_lost_slot_breaches_every_bound():
    lost = late(1) | {"rows": [], "starts": []}
    assert find_breaches(make_result(Bound(), **lost)) == ["1 lost"]


def test_a_second_execution_is_allowed_only_if_the_bound_permits_it():
    records = late(1)
    records["starts"] = records["starts"] * 2
    assert find_breaches(make_result(Bound(), **records)) == ["1 executed twice"]
    assert find_breaches(make_result(Bound(executed_twice=True), **records)) == []


def test_the_end_of_a_process_breaches_a_bound_without_restarts():
    assert find_breaches(make_result(Bound(restarts=False), **late(1), restarts=2)) == ["2 processes ended"]
    assert find_breaches(make_result(Bound(), **late(1), restarts=2)) == []


def test_the_api_may_only_answer_with_200_or_503():
    result = make_result(Bound(), **late(1), answers={"200": 3, "503": 1, "500": 1, "ReadTimeout": 1})
    assert find_breaches(result) == ["the API answered {'500': 1, 'ReadTimeout': 1}"]


def call(answer):
    return Call(task="t", operation=Operation.PAUSE, requested_at=AT, answered_at=AT, answer=answer)


def test_if_no_request_may_fail_each_one_must_have_an_effect():
    answers, calls = {"200": 3, "503": 1}, [call(answer) for answer in Answer]
    assert find_breaches(make_result(Bound(), **late(0.1), answers=answers, calls=calls)) == []
    assert find_breaches(make_result(Bound(no_failed_requests=True), **late(0.1), answers=answers, calls=calls)) == [
        "the API answered {'503': 1}",
        "2 requests had no effect",
    ]
    assert (
        find_breaches(make_result(Bound(no_failed_requests=True), **late(0.1), answers={"200": 3}, calls=calls[:1]))
        == []
    )


def test_the_table_shows_which_bounds_were_breached():
    result = make_result(Bound(worst=8), **late(9), hits_done=[fault(-1, 1)])
    result.broken += find_breaches(result)
    header, _, row = report.table([result], markdown=True).splitlines()
    assert header.startswith("| fault | hits | slots |")
    assert row == (
        "| x | 1 | 1 | 1 | 0 | 0 | 0 | 0 | 0 | 0 | 0 | 9.0 s | 9.0 s | 8.0 s | 0 | late ≤ 8 s |"
        " BROKEN: worst lateness 9.0 s |"
    )


@pytest.mark.parametrize(
    ("bound", "records", "ending"),
    [
        (Bound(worst=8), late(9), "started 9.0 s late"),
        (Bound(max_after_repair=10), late(12), "started 11.0 s after the repair at 00:00:01.000000"),
        (Bound(max_after_repair=10), late(11, due=5), "started 11.0 s late"),
        (Bound(), late(1) | {"starts": late(1)["starts"] * 2}, "started 2 times in 1 attempts"),
    ],
    ids=["worst", "after the repair", "due after the repair", "violation"],
)
def test_the_line_names_each_run_that_breaches_a_bound(bound, records, ending):
    result = make_result(bound, **records, hits_done=[fault(-1, 1)])
    result.rows = records["rows"]
    [_, offence] = report.line(result).splitlines()
    assert ": t at 2030-01-01 00:00:0" in offence
    assert "(run r, attempt 1, claimed 00:00:" in offence
    assert offence.endswith(ending)


def test_the_line_omits_the_violations_that_the_bound_tolerates():
    records = late(1) | {"starts": late(1)["starts"] * 2}
    assert len(report.line(make_result(Bound(executed_twice=True), **records)).splitlines()) == 1


def test_the_line_and_the_summary_count_the_runs_that_overlap_has_skipped():
    records = late(0.1)
    at = AT + timedelta(seconds=2)
    records["slots"].append(Slot(task="t", at=at, due=at, requirement=Requirement.MUST, kind="interval"))
    records["rows"].append(Row(run="s", task="t", slot=at, state="skipped", reason="overlap"))
    result = make_result(Bound(), **records)

    assert "1 runs skipped by overlap" in report.line(result)
    assert report.summary(result)["skipped_by_overlap"] == 1


def test_the_line_shows_the_cpu_seconds_after_the_latest_slot_and_the_cancelled_statements():
    readings = [
        cpu_time.Reading(AT + timedelta(seconds=second), {"worker.1": second / 2, "proxies": second / 10})
        for second in range(30)
    ]
    result = make_result(Bound(), **late(9, due=5), cpu=readings, cancelled=["statement timeout: SELECT 1"] * 2)
    assert [line.strip() for line in report.line(result).splitlines()[1:]] == [
        "CPU seconds in all: 17.4 (worker.1 14.5, proxies 2.9)",
        "CPU seconds in the 10 s from the slot with the worst lateness: 6.0 (worker.1 5.0, proxies 1.0)",
        "2 cancelled by statement timeout: SELECT 1",
    ]


def test_a_process_keeps_its_cpu_seconds_under_the_name_of_its_log_after_it_is_killed(tmp_path):
    program = "import os, time\nwhile time.process_time() < 0.3: pass\nos.close(2)\ntime.sleep(300)"
    with (
        (tmp_path / "worker.7.log").open("w") as log,
        subprocess.Popen([sys.executable, "-c", program], stdout=log, stderr=subprocess.PIPE) as process,
    ):
        process.stderr.read()
        with cpu_time.Monitor(links=[], recorder_pid=0) as monitor:
            process.kill()
            process.wait()
    assert monitor.readings[-1].seconds["worker.7"] > 0.2


def test_the_report_lists_each_slot_that_was_not_on_time(tmp_path):
    report.write([make_result(Bound(), **late(11), hits_done=[fault(-1, 1)])], tmp_path / "found.json")
    (details,) = json.loads((tmp_path / "found.json").read_text())
    assert [(slot["task"], slot["outcome"], slot["lateness"]) for slot in details["offending"]] == [("t", "late", 11.0)]
    assert Violation.LOST not in details["violations"]


def test_pairs_break_different_parts_and_depend_only_on_the_seed():
    by_name = {variant.name: variant for fault in scenarios.SINGLE_FAULTS for variant in fault.variants}
    variants = scenarios.pairs(7).variants
    assert [variant.name for variant in variants] == [variant.name for variant in scenarios.pairs(7).variants]
    assert [variant.name for variant in variants] != [variant.name for variant in scenarios.pairs(8).variants]
    assert len(variants) == scenarios.PAIRS
    for pair in variants:
        first, second = (by_name[name] for name in pair.name.split(" + "))
        assert not first.broken_parts & second.broken_parts


@pytest.mark.parametrize("plan", [runner.FULL, runner.SHORT])
def test_the_parts_of_a_campaign_contain_every_fault_once_and_take_equally_long(plan):
    rows = scenarios.all_faults(1, own_rabbitmq=True)
    parts = [drill.part_of(rows, plan, (number, 3)) for number in (1, 2, 3)]
    assert sorted(row.name for part in parts for row in part) == sorted(row.name for row in rows)
    times = [sum(map(plan.seconds, part)) for part in parts]
    assert max(times) < 2 * min(times)


def test_a_rabbitmq_that_the_drill_did_not_start_is_never_stopped():
    names = {fault.name for fault in scenarios.all_faults(1, own_rabbitmq=False)}
    assert "RabbitMQ gone" not in names
    assert not any("RabbitMQ gone" in pair.name for pair in scenarios.pairs(1, own_rabbitmq=False).variants)


def test_the_full_campaign_repeats_each_fault_often_enough():
    rows = {fault.name: fault for fault in scenarios.SINGLE_FAULTS}
    rng = random.Random(1)
    assert len(runner.FULL.variants(rows["leader killed"], rng)) == 20
    assert len(runner.FULL.variants(rows["leader paused"], rng)) == 15
    assert len(runner.FULL.variants(rows["beat fails at fired"], rng)) == 10
    assert {fault.replicated for fault in scenarios.SINGLE_FAULTS} == {False, True}
    assert runner.FULL.quiet == 60


def test_a_soak_test_has_a_fault_for_each_minute_and_depends_only_on_the_seed():
    soak = scenarios.soak(30, seed=7)
    assert len(soak.variants) == 30
    assert [each.name for each in soak.variants] == [each.name for each in scenarios.soak(30, seed=7).variants]
    assert {each.name for each in soak.variants} != {each.name for each in scenarios.soak(30, seed=8).variants}
    assert soak.bound.no_growth
    without_rabbitmq = scenarios.soak(200, seed=7, own_rabbitmq=False)
    assert "RabbitMQ gone" not in {each.name for each in without_rabbitmq.variants}


@pytest.mark.parametrize(("last", "has_grown"), [(100.0, False), (114.0, False), (116.0, True)])
def test_growth_compares_the_last_quarter_with_the_second_one(last, has_grown):
    readings = [
        resource_usage.Reading(memory=memory, files=50.0, connections=10.0)
        for memory in (*[30.0] * 10, *[100.0] * 10, *[500.0] * 10, *[last] * 10)
    ]
    measured = resource_usage.growth(readings)
    assert measured == {"memory": (100.0, last), "files": (50.0, 50.0), "connections": (10.0, 10.0)}
    result = Result(fault="soak", bound=Bound(no_growth=True), growth=measured)
    verdict = checker.check([], [], [], until=AT)
    assert runner.breaches(result, verdict) == (["memory grew from 100 to 116"] if has_grown else [])
    assert resource_usage.growth(readings[: resource_usage.MIN_READINGS - 1]) == {}
