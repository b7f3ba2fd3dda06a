"""Injects faults under load and checks the outcome of every slot."""

import random
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from pathlib import Path

from drill import (
    cancellations,
    checker,
    cpu_time,
    expected_slots,
    followers,
    recorder,
    resource_usage,
    run_records,
    shard_needs,
    stack,
)
from drill.app_client import AppClient
from drill.checker import CheckedSlot, Outcome, Verdict
from drill.expected_slots import Requirement
from drill.faults import Bound, Fault, Variant
from drill.history import Answer, Call
from drill.injections import DrillContext
from drill.recorder import Start
from drill.run_records import Row
from drill.stack import Stack
from drill.workload import Workload

MAX_LATENESS = 10.0
"""Seconds after its slot in which a run must start if no fault delays it."""

TIMEOUT_SECONDS = 60.0
"""Seconds after which a slot that has not started counts as lost instead of late."""

BURST = 200
BURST_AHEAD = 3.0
POLL_INTERVAL = 0.2
ALLOWED_STATUSES = frozenset({"200", "503"})
"""Answers of the API that are allowed during any fault."""

CLAIM_PARTS = frozenset({"worker", "PostgreSQL", "RabbitMQ"})
"""The parts that are needed to answer the claim of a connected app."""

Print = Callable[[str], None]
Key = tuple[str, datetime]
"""The name of a task, and a slot."""


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The extent of a drill."""

    full: bool
    lead: float = 4.0
    """Seconds of load before the first hit."""
    quiet: float = 10.0
    """Seconds after the last repair in which new slots must be on time."""
    between: float = 4.0
    """Seconds between two hits. In the full drill each fault has its own."""
    per_second: float = 20.0
    promise: float = MAX_LATENESS
    """Seconds after which a run is late."""
    most: int = 2
    """Hits of each fault, unless it is the full drill."""
    hits: int | None = None
    """Hits of each variant in the full drill, instead of the fault's own number."""

    def variants(self, fault: Fault, rng: random.Random) -> list[Variant]:
        """Return the hits in random order."""
        if self.full:
            hits = list(fault.variants) * (self.hits or fault.hits)
            return rng.sample(hits, len(hits))
        return rng.sample(fault.variants, min(self.most, len(fault.variants)))

    def hold(self, variant: Variant) -> float:
        return variant.hold if self.full else variant.short_hold

    def pause(self, fault: Fault, rng: random.Random, passed: float) -> float:
        """Return the seconds from a repair to the next hit. `passed` seconds ago was the last hit."""
        usual = (fault.between if self.full else self.between) * rng.uniform(0.8, 1.2)
        return max(usual, fault.min_interval - passed)

    def seconds(self, fault: Fault) -> float:
        """Estimate how long a fault takes."""
        hits = fault.variants * (self.hits or fault.hits) if self.full else fault.variants[: self.most]
        around = 6.0  # to prepare it, or to restart the processes that it ended
        between = fault.between if self.full else self.between
        each_takes = (max(fault.min_interval, self.hold(each) + between + around) for each in hits)
        return self.lead + self.quiet + 12 + sum(each_takes)


FULL = Plan(full=True, quiet=60.0)
SHORT = Plan(full=False)


@dataclass(kw_only=True)
class Result:
    """The result of one fault."""

    fault: str
    bound: Bound
    hits_done: list[checker.Fault] = field(default_factory=list)
    """The hits, with the times of their repair."""
    verdict: Verdict | None = None
    answers: dict[str, int] = field(default_factory=dict)
    growth: dict[str, tuple[float, float]] = field(default_factory=dict)
    """Memory, files and connections at the beginning and at the end of a long fault."""
    restarts: int = 0
    broken: list[str] = field(default_factory=list)
    """Descriptions of the bounds that were exceeded."""
    waited_for: set[Key] = field(default_factory=set)
    """Slots without an end after TIMEOUT_SECONDS."""
    cancelled: list[str] = field(default_factory=list)
    """The statements that PostgreSQL has cancelled."""
    cpu: Sequence[cpu_time.Reading] = ()
    calls: Sequence[Call] = ()
    rows: Sequence[Row] = ()
    starts: Sequence[Start] = ()

    @property
    def is_passed(self) -> bool:
        return not self.broken

    @property
    def after_repair(self) -> float:
        return max((each.after_repair for each in self.verdict.faults), default=0.0) if self.verdict else 0.0

    @property
    def median_hit(self) -> float:
        """Return the median of each hit's worst lateness."""
        if not self.verdict or not self.verdict.faults:
            return 0.0
        return statistics.median(each.worst for each in self.verdict.faults)

    @property
    def cpu_in_all(self) -> dict[str, float]:
        if not self.cpu:
            return {}
        return cpu_time.used(self.cpu, self.cpu[0].at, self.cpu[-1].at)

    @property
    def cpu_at_worst(self) -> dict[str, float]:
        """Return the CPU seconds in the MAX_LATENESS seconds from the slot that started latest."""
        if not self.cpu or not self.verdict or not self.verdict.checked_slots:
            return {}
        due = max(self.verdict.checked_slots, key=lambda each: each.lateness or 0.0).slot.due
        return cpu_time.used(self.cpu, due, due + timedelta(seconds=MAX_LATENESS))

    @property
    def worst_spared(self) -> float:
        return max((each.worst_spared for each in self.verdict.faults), default=0.0) if self.verdict else 0.0


def run(
    faults: Sequence[Fault], plan: Plan, seed: int, print_line: Print, logs: Path | None = None
) -> Iterator[Result]:
    """Inject each fault and yield its result. If a fault leaves the stack broken, copy its logs to `logs` and start a
    new stack."""
    current: Stack | None = None
    servers = None
    with ExitStack() as exit_stack:
        for fault in faults:
            if current is None or servers != (fault.replicated, fault.stores) or current.previous != fault.previous:
                servers = fault.replicated, fault.stores
                exit_stack.close()
                print_line("starting a new stack")
                # the app has an ordinary queue and one address of the broker, so it cannot fail over
                started = stack.running(
                    replicated=fault.replicated,
                    previous=fault.previous,
                    has_app=not fault.replicated,
                    stores=fault.stores,
                )
                current = exit_stack.enter_context(started)
            result = run_fault(current, fault, plan, random.Random(f"{seed} {fault.name}"), print_line)
            yield result
            if not result.is_passed:
                if logs is not None:
                    current.copy_logs(logs / fault.name.replace(" ", "-"))
                exit_stack.close()
                current = None


def run_fault(current: Stack, fault: Fault, plan: Plan, rng: random.Random, print_line: Print) -> Result:
    """Inject all hits of a fault under one load, then check the slots."""
    result = Result(fault=fault.name, bound=fault.bound)
    path = current.folder / f"witness.{time.monotonic_ns()}.jsonl"
    earlier_ends = current.ends()
    server_log = cancellations.Log(current.database_logs())
    with (
        recorder.running(path) as start_recorder,
        stack.ApiMonitor(current) as api_monitor,
        resource_usage.ResourceMonitor(stack=current) as resource_monitor,
        cpu_time.Monitor(current.links.values(), start_recorder.pid) as cpu_monitor,
        ExitStack() as until_checked,
    ):
        app = AppClient(current.broker_url) if current.has_app else None
        workload = Workload(
            current.api,
            current.key,
            start_recorder.url,
            per_second=plan.per_second,
            batched=True,
            app=app,
            shards=current.shards,
        )
        try:
            workload.start_jobs()
            workload.start_chains()
            workload.start()
            time.sleep(plan.lead)
            context = DrillContext(
                stack=current, workload=workload, recorder=start_recorder, random=rng, until_checked=until_checked
            )
            _inject_variants(context, fault, plan, print_line, result)
            result.broken += context.breaches
            result.restarts = current.ends() - earlier_ends
            time.sleep(plan.quiet)
            result.verdict = _check_slots(context, fault, result, plan.promise)
        except Exception as exc:  # noqa: BLE001 - a fault that cannot be injected must not end the drill
            result.broken.append(f"{type(exc).__name__}: {exc}")
        finally:
            start_recorder.stop_delaying()
            workload.close()
    result.answers = api_monitor.answers
    result.cpu = cpu_monitor.readings
    result.cancelled = server_log.statements()
    result.growth = resource_usage.growth(resource_monitor.readings)
    if result.verdict is not None:
        result.broken += breaches(result, result.verdict)
    return result


def _inject_variants(context: DrillContext, fault: Fault, plan: Plan, print_line: Print, result: Result) -> None:
    variants = plan.variants(fault, context.random)
    for number, variant in enumerate(variants, 1):
        context.stack.wait_for_beats()
        if fault.bursts and number % 2 == 0:
            _await_burst(context)
        begin = _now()
        print_line(f"{fault.name}: hit {number} of {len(variants)}: {variant.name}")
        with variant.inject(context):
            time.sleep(plan.hold(variant))
        blocks_claims = bool(variant.broken_parts & CLAIM_PARTS)
        result.hits_done.append(
            checker.Fault(name=variant.name, began_at=begin, repaired_at=_now(), blocks_claims=blocks_claims)
        )
        if number < len(variants):
            time.sleep(plan.pause(fault, context.random, (_now() - begin).total_seconds()))


def _await_burst(context: DrillContext) -> None:
    """Return while a burst is being fired."""
    at = _now() + timedelta(seconds=BURST_AHEAD)
    context.workload.burst(BURST, at)
    time.sleep(max(0.0, (at - _now()).total_seconds()) + context.random.uniform(0, 0.3))


def _check_slots(context: DrillContext, fault: Fault, result: Result, promise: float) -> Verdict:
    """Check the slots up to now, when all have ended or after TIMEOUT_SECONDS."""
    current, workload = context.stack, context.workload
    until = collect(result, workload, context.recorder, current.record_urls, promise)
    if current.shards > 1:
        _note_spared(fault, workload, result)
    # expect slots further ahead than any row can be, because a row without a slot is a violation
    slots = expected_slots.slots(workload.history, max(_now(), until) + timedelta(seconds=1))
    return checker.check(
        slots + followers.slots(workload.history, result.rows),
        result.rows,
        result.starts,
        faults=result.hits_done,
        policies=workload.policies.copy(),
        silences=context.silences,
        bound=promise,
        until=until,
    )


def collect(
    result: Result,
    workload: Workload,
    start_recorder: recorder.RunningRecorder,
    record_urls: Sequence[str],
    promise: float,
) -> datetime:
    """Wait for the runs that are due, and add all records to the result. Return the checker's `until`."""
    start_recorder.stop_delaying()
    checked_until = _now()
    slots = expected_slots.slots(workload.history, checked_until)
    required = {
        (slot.task, slot.at) for slot in slots if slot.requirement == Requirement.MUST and slot.cancelled_at is None
    }
    while True:
        rows = run_records.read_shards(record_urls, workload.prefix)
        due = {(slot.task, slot.at) for slot in followers.slots(workload.history, rows) if slot.at <= checked_until}
        open_slots = _open(rows, required | due, checked_until)
        if not open_slots or _now() > checked_until + timedelta(seconds=TIMEOUT_SECONDS):
            break
        time.sleep(POLL_INTERVAL)
    result.waited_for = open_slots
    # By then, slots due before `checked_until` have ended or are late. It precedes the reading of the starts, because a
    # run that starts during the reading would count as lost.
    until = max(_now(), checked_until + timedelta(seconds=promise))
    result.starts = start_recorder.starts()
    # read after the starts, so that each start finds the row that was claimed before it
    result.rows = run_records.read_shards(record_urls, workload.prefix)
    result.calls = workload.history.calls
    return until


def _note_spared(fault: Fault, workload: Workload, result: Result) -> None:
    """Add to each hit the tasks that do not need the shard that it stopped."""
    result.broken += shard_needs.gaps(workload.history, workload.policies, result.rows)
    dead_shards = {variant.name: variant.dead_shard for variant in fault.variants}
    for index, hit in enumerate(result.hits_done):
        if (shard := dead_shards[hit.name]) is not None:
            spared = shard_needs.spared(shard, workload.history, workload.policies, result.rows)
            result.hits_done[index] = replace(hit, spared=spared)


def _open(rows: Sequence[Row], required: set[Key], until: datetime) -> set[Key]:
    """Return the slots up to then that have not ended yet."""
    ended = {(row.task, row.slot) for row in rows if row.state in run_records.ENDED}
    running = {(row.task, row.slot) for row in rows if row.slot <= until and row.state not in run_records.ENDED}
    caught_up = {row.task: row.slot for row in rows if row.missed}  # earlier slots get no run any more
    return {(task, at) for task, at in required - ended if at >= caught_up.get(task, at)} | running


def breaches(result: Result, verdict: Verdict) -> list[str]:
    """Return descriptions of the bounds that were exceeded."""
    bound = result.bound
    exceeded = [f"{count} {kind}" for kind, count in verdict.counts.items() if not bound.tolerates(kind)]
    if bound.worst is not None and verdict.worst > bound.worst:
        exceeded.append(f"worst lateness {verdict.worst:.1f} s")
    if bound.max_after_repair is not None:
        if result.after_repair > bound.max_after_repair:
            exceeded.append(f"last start {result.after_repair:.1f} s after the repair")
        if late_count := sum(1 for each in verdict.checked_slots if _recovered_after(each, result)):
            exceeded.append(f"{late_count} late slots that were due after the repair")
    exceeded += [
        f"{name} grew from {early:.0f} to {late:.0f}"
        for name, (early, late) in result.growth.items()
        if bound.no_growth and late > early * resource_usage.MAX_GROWTH
    ]
    if not bound.restarts and result.restarts:
        exceeded.append(f"{result.restarts} processes ended")
    return exceeded + _failed_requests(result)


def offences(result: Result, verdict: Verdict) -> Iterator[str]:
    """Describe each violation, and each start that exceeded a bound."""
    tolerated = tuple(f"{kind}: " for kind in verdict.counts if result.bound.tolerates(kind))
    yield from (text for text in verdict.violations if not text.startswith(tolerated))
    for each in verdict.checked_slots:
        if delay := _excessive_delay(each, result):
            task, at = each.slot.task, each.slot.at
            rows = [row for row in result.rows if (row.task, row.slot) == (task, at)]
            yield f"over the bound: {checker.describe(task, at, rows)} started {delay}"


def _excessive_delay(each: CheckedSlot, result: Result) -> str | None:
    bound = result.bound
    if each.started_at is None or each.lateness is None:
        return None
    if bound.max_after_repair is not None and _recovered_after(each, result):
        return f"{each.lateness:.1f} s late"
    if each.slot.requirement != Requirement.MUST:
        return None
    if bound.worst is not None and each.lateness > bound.worst:
        return f"{each.lateness:.1f} s late"
    for hit in result.hits_done:
        seconds = (each.started_at - hit.repaired_at).total_seconds()
        if bound.max_after_repair is not None and each.slot.due <= hit.repaired_at and seconds > bound.max_after_repair:
            return f"{seconds:.1f} s after the repair at {hit.repaired_at:%H:%M:%S.%f}"
    return None


def _failed_requests(result: Result) -> list[str]:
    bound, exceeded = result.bound, []
    allowed = {"200"} if bound.no_failed_requests else ALLOWED_STATUSES
    if unexpected := {answer: count for answer, count in result.answers.items() if answer not in allowed}:
        exceeded.append(f"the API answered {unexpected}")
    statuses = {call.status for call in result.calls if call.status and call.answer == Answer.UNKNOWN}
    if bound.no_internal_errors and (internal := statuses - {HTTPStatus.SERVICE_UNAVAILABLE}):
        exceeded.append(f"the API answered changes with {sorted(internal)}")
    if bound.no_failed_requests and (
        without_effect := [call for call in result.calls if call.answer != Answer.ACKNOWLEDGED]
    ):
        exceeded.append(f"{len(without_effect)} requests had no effect")
    return exceeded


def _recovered_after(each: CheckedSlot, result: Result) -> bool:
    return each.outcome == Outcome.LATE and not any(
        fault.began_at - timedelta(seconds=MAX_LATENESS) <= each.slot.due <= fault.repaired_at
        for fault in result.hits_done
    )


def _now() -> datetime:
    return datetime.now(UTC)
