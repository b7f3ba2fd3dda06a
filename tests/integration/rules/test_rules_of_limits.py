"""The effect of a limit on the starts of its runs."""

from collections import Counter
from itertools import pairwise

from support.stack import parse


def run_limited(system, count, **limit):
    """Let runs of 0.1 s execute under a limit. Return their starts and ends, the earliest first."""
    system.worker.processes = count
    system.worker.durations["debug.echo"] = 0.1
    system.call("PUT", "/limits/crm", json=limit)
    system.create_all([{"target": "debug.echo", "schedule": {"type": "now"}, "limit": "crm"}] * count)

    def succeeded():
        runs = [run for run in system.runs_of_target("debug.echo") if run["state"] == "succeeded"]
        return runs if len(runs) == count else None

    runs = system.run_until(succeeded, step=0.1)
    assert {run["attempt"] for run in runs} == {1}
    return sorted((parse(run["started_at"]), parse(run["finished_at"])) for run in runs)


def most_at_once(spans):
    return max(sum(start <= moment < end for start, end in spans) for moment, _ in spans)


def test_no_more_runs_execute_at_once_than_their_limit_permits(system):
    spans = run_limited(system, 12, concurrency=4)
    assert most_at_once(spans) == 4


def test_no_more_runs_start_in_a_second_than_their_limit_permits(system):
    spans = run_limited(system, 15, concurrency=20, per_second=10)
    first_start, _ = spans[0]
    starts_by_second = Counter(int((start - first_start).total_seconds()) for start, _ in spans)
    assert max(starts_by_second.values()) in {10, 11}, "10 % more are permitted"


def test_each_run_starts_after_the_one_before_if_a_limit_permits_only_one(system):
    spans = run_limited(system, 6, concurrency=1)
    assert all(end <= start for (_, end), (start, _) in pairwise(spans))
