"""Judges a trial, and describes its result."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from drill import checker, expected_slots, followers, report, runner
from drill.machines import figures
from drill.machines.trial import Trial
from drill.stack import STORES

CREATED = "201"


def judge(trial: Trial) -> dict[str, Any]:
    """Complete the trial's result, write it beside the logs, and return the figures for the manual."""
    result, seen, history = trial.result, trial.seen, trial.workload.history
    slots = expected_slots.slots(history, max(datetime.now(UTC), trial.until) + timedelta(seconds=1))
    result.verdict = checker.check(
        slots + followers.slots(history, result.rows),
        result.rows,
        figures.ended_with_machine(result.starts, seen.cut_off, trial.began_at),
        faults=result.hits_done,
        policies=trial.workload.policies,
        until=trial.until,
    )
    result.broken += runner.breaches(result, result.verdict)
    own = _judge_jobs(trial) | _judge_api(trial) | _judge_failover(trial, result.verdict)
    report.write([result], trial.logs / "result.json")
    details = asdict(replace(seen, writes={})) | {"runs": [asdict(row) for row in result.rows]}
    (trial.logs / "observations.json").write_text(json.dumps(details, indent=1, default=str))
    summary = report.summary(result)
    shared = {name: summary[name] for name in ("passed", "broken", "slots", "lost", "doubled", "repeated", "worst")}
    return shared | own | {"skipped": result.verdict.skipped, "cpu_percent": trial.cpu}


def _judge_jobs(trial: Trial) -> dict[str, Any]:
    interrupted = figures.interrupted(trial.result.starts, trial.seen.cut_off, trial.began_at)
    if interrupted:
        trial.result.broken.append(f"{len(interrupted)} jobs on surviving machines were interrupted")
    return {"interrupted": len(interrupted)}


def _judge_api(trial: Trial) -> dict[str, Any]:
    requests = [each for each in trial.seen.requests if trial.began_at <= each.at <= trial.repaired_at]
    answers = Counter(each.answer for each in requests)
    p95, limit = figures.p95(requests), trial.scenario.max_api_p95
    if limit is not None:
        in_time = sum(each.answer == CREATED and each.seconds <= limit for each in requests)
        if in_time < 0.95 * len(requests):
            trial.result.broken.append(f"only {in_time} of {len(requests)} API requests succeeded within {limit:g} s")
    if answers["500"]:
        trial.result.broken.append(f"the API answered {answers['500']} requests with 500")
    return {"api_p95": round(p95, 3), "api_answers": dict(answers)}


def _judge_failover(trial: Trial, verdict: checker.Verdict) -> dict[str, Any]:
    store = trial.scenario.counts_from
    if store is None:
        return {}
    recovered_at = figures.recovery(trial.seen.writes[store], trial.began_at, trial.ended_at)
    if recovered_at > trial.repaired_at:
        trial.result.broken.append(f"{store} did not fail over")
    policies = trial.workload.policies
    worst = figures.worst_after(
        recovered_at, verdict.checked_slots, lambda task: store == "PostgreSQL" or policies[task].is_in_app
    )
    if worst > runner.MAX_LATENESS:
        trial.result.broken.append(f"worst lateness {worst:.1f} s after the failover of {store}")
    return {"failover": _since(trial, recovered_at), "after_failover": round(worst, 3)}


def details(trial: Trial) -> Iterator[str]:
    """Yield lines about a judged trial."""
    seen, verdict = trial.seen, trial.result.verdict
    assert verdict is not None
    yield f"times are seconds since {trial.began_at:%H:%M:%S} UTC; repaired at {_since(trial, trial.repaired_at)}"
    yield f"CPU {trial.cpu:.0f} % busy, load {trial.load:.1f}, round trip {1000 * trial.round_trip:.1f} ms"
    for store in STORES:
        for first, last in figures.outages(seen.writes[store], trial.began_at, trial.ended_at):
            yield f"{store} accepted no writes from {_since(trial, first)} to {_since(trial, last)}"
    yield from _timelines(trial, verdict)
    yield from _long_jobs(trial)
    if seen.connections:
        counts = ", ".join(f"{_since(trial, at):.0f}: {count}" for at, count in seen.connections)
        yield f"the lost machine's connections to the primary: {counts}"
    yield f"{len(seen.notifications)} notifications"
    for at, event in seen.notifications:
        causes = {str(incident["cause"] or incident["why"]) for incident in event["data"].get("incidents", [])}
        yield f"  {_since(trial, at)} {event['type']}: {event['text'].splitlines()[0]} {sorted(causes)}"
    yield from (message for message in verdict.violations if not message.startswith(checker.Violation.INTERRUPTED))


def _timelines(trial: Trial, verdict: checker.Verdict) -> Iterator[str]:
    timelines: dict[str, dict[int, float]] = defaultdict(lambda: defaultdict(float))
    for each in verdict.checked_slots:
        if each.lateness is not None and each.slot.requirement == expected_slots.Requirement.MUST:
            worst = timelines["the app" if trial.workload.policies[each.slot.task].is_in_app else "Punctual's workers"]
            period = int(_since(trial, each.slot.due) // 10 * 10)
            worst[period] = max(worst[period], each.lateness)
    for name, worst in timelines.items():
        periods = ", ".join(f"{period}: {worst[period]:.1f}" for period in sorted(worst))
        yield f"worst lateness in {name}, by due time: {periods}"


def _long_jobs(trial: Trial) -> Iterator[str]:
    starts = [start for start in trial.result.starts if start.seconds]
    yield f"long jobs: {dict(Counter(start.source for start in starts))}"
    for start in starts:
        if again := figures.repetition(start, starts):
            yield f"  a job of {start.source} restarted at {_since(trial, again.at)} on {again.source}"


def _since(trial: Trial, at: datetime) -> float:
    return round((at - trial.began_at).total_seconds(), 1)
