"""Compares the expected slots with the recorded runs and with the starts that the recorder saw. Pure functions.

A slot is on time if its first start, by the recorder's clock, is within `bound` seconds after it was due. If a fault
delayed it, the caller compares the lateness with that fault's own bound: see `FaultVerdict`.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from drill import cross_check, executions
from drill.expected_slots import Requirement, Slot
from drill.history import Policy
from drill.recorder import Start
from drill.run_records import ENDED, Row
from drill.violations import Violation


class Outcome(StrEnum):
    """The outcome of a slot."""

    ON_TIME = "on time"
    EARLY = "early"
    LATE = "late"
    LIMITED = "started by its limit"
    """Waiting for a limit, or on purpose for a free process, is not lateness."""
    SKIPPED = "skipped by its policy"
    MISSED = "recorded as missed"
    LOST = "lost"
    """It never started, and no record explains why."""
    CANCELLED = "cancelled by a client"
    """A fault delayed it until its task was paused or deleted, which cancels it."""
    OPEN = "open"
    """It has not started, and need not start."""


@dataclass(frozen=True, kw_only=True)
class Fault:
    """A period in which something was broken."""

    name: str
    began_at: datetime
    repaired_at: datetime
    blocks_claims: bool = False
    """Whether Punctual may have been unable to answer the claims of the connected app."""
    spared: frozenset[str] = frozenset()
    """The tasks that do not need the broken part. The fault excuses nothing for their slots."""


@dataclass(frozen=True, kw_only=True)
class FaultVerdict:
    """The results of the slots in one fault, in seconds."""

    name: str
    slots: int
    """Slots that were due during the fault."""
    on_time: int
    late: int
    worst: float
    """The highest lateness of slots that were due during the fault."""
    p99: float
    """The 99th percentile of their lateness."""
    after_repair: float
    """From the end of the fault to the last start of a slot that waited for it; 0 if none did."""
    spared_slots: int = 0
    """Slots of spared tasks that were due during the fault."""
    worst_spared: float = 0.0
    """Their highest lateness."""


@dataclass(frozen=True, kw_only=True)
class CheckedSlot:
    """A slot with its outcome."""

    slot: Slot
    outcome: Outcome
    lateness: float | None
    """Seconds from its due time to its first start; None if it has not started."""
    started_at: datetime | None
    starts: int
    is_skipped_by_overlap: bool = False


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """All results. Counts are of slots that must run; violations can concern any slot."""

    slots: int
    on_time: int
    late: int
    skipped: int
    skipped_by_overlap: int
    """Slots whose runs were skipped because an earlier run was open, whether or not that is a violation."""
    cancelled: int
    retried: int
    """Slots that started more than once, in recorded attempts."""
    worst: float
    """The highest lateness of all slots, in seconds."""
    worst_without_fault: float
    """The highest lateness of slots that no fault affected."""
    faults: tuple[FaultVerdict, ...]
    counts: Counter[Violation]
    violations: tuple[str, ...]
    """A description of each violation, which begins with its kind."""
    checked_slots: tuple[CheckedSlot, ...]
    """All slots, for a closer look."""

    @property
    def valid(self) -> bool:
        return not self.counts.total()

    @property
    def lost(self) -> int:
        return self.counts[Violation.LOST]

    @property
    def doubled(self) -> int:
        return self.counts[Violation.RECORDED_TWICE] + self.counts[Violation.EXECUTED_TWICE]


def check(
    slots: Sequence[Slot],
    rows: Sequence[Row],
    starts: Sequence[Start],
    *,
    faults: Sequence[Fault] = (),
    policies: Mapping[str, Policy] | None = None,
    silences: Sequence[executions.Silence] = (),
    bound: float = 10.0,
    early: float = 0.05,
    recovery: float = 10.0,
    until: datetime,
) -> Verdict:
    """Check each slot. Slots due by `until` - `bound` must have started.

    Read the starts at `until` or later, and the rows after the starts, because each start must find its attempt. Starts
    and rows must belong to the load of these slots only.

    A late slot counts for a fault if the fault began before the slot's time was up, and the slot was due at most
    `recovery` seconds after the end of the fault.
    """
    checker = _Checker(faults, timedelta(seconds=bound), timedelta(seconds=early), timedelta(seconds=recovery), until)
    checker.policies.update(policies or {})
    checker.join(slots, rows, starts)
    for finding in executions.check(rows, starts, checker.policies, silences):
        checker.record(*finding)
    checked_slots = [checker.slot(slot) for slot in slots]
    counts = checker.counts_by_task(checked_slots)
    for message in cross_check.disagreements(slots, starts, counts, bound=checker.bound, early=checker.early):
        checker.record(Violation.DISAGREEMENT, message)
    return checker.verdict(checked_slots)


class _Checker:
    """Joins the records and checks them."""

    def __init__(
        self, faults: Sequence[Fault], bound: timedelta, early: timedelta, recovery: timedelta, until: datetime
    ) -> None:
        self.faults = faults
        self.bound = bound
        self.early = early
        self.recovery = recovery
        self.until = until
        self.rows: dict[tuple[str, datetime], list[Row]] = defaultdict(list)
        self.starts: dict[str, list[Start]] = defaultdict(list)
        self.policies: dict[str, Policy] = defaultdict(Policy)
        self.unskipped: dict[str, list[Row]] = defaultdict(list)
        self.represented: set[tuple[str, datetime]] = set()
        self.counts: Counter[Violation] = Counter()
        self.messages: dict[Violation, list[str]] = defaultdict(list)
        self.retried = 0
        self.unassigned_starts: Counter[str] = Counter()
        """Starts that belong to no slot, for each task."""

    def join(self, slots: Sequence[Slot], rows: Sequence[Row], starts: Sequence[Start]) -> None:
        """Assign rows to slots and starts to rows. Note the ones that belong to none."""
        for row in rows:
            self.rows[row.task, row.slot].append(row)
            if row.state != "skipped":
                self.unskipped[row.task].append(row)
        for start in starts:
            self.starts[start.run].append(start)
        known_slots = {(slot.task, slot.at) for slot in slots}
        for row in rows:
            if (row.task, row.slot) not in known_slots:
                name = describe(row.task, row.slot, [row])
                self.record(Violation.PHANTOM, f"{name} has a run, {row.state}, trigger {row.trigger}")
                self.unassigned_starts[row.task] += len(self.starts[row.run])
        recorded = {row.run for row in rows}
        for start in starts:
            if start.run not in recorded:
                self.record(
                    Violation.PHANTOM, f"{start.task} started at {start.at}: its run {start.run} is not recorded"
                )
                self.unassigned_starts[start.task] += 1
        self._find_represented(slots, rows)

    def _find_represented(self, slots: Sequence[Slot], rows: Sequence[Row]) -> None:
        """Note the slots without a row that a later slot's run covers."""
        by_task: dict[str, list[Slot]] = defaultdict(list)
        for slot in slots:
            by_task[slot.task].append(slot)
        for row in rows:
            if row.missed:
                before = _earlier_slots(row, by_task[row.task])
                self.represented |= {(row.task, at) for at in before[-row.missed :]}

    def slot(self, slot: Slot) -> CheckedSlot:
        """Check one slot."""
        rows = self.rows.get((slot.task, slot.at), [])
        by_run = {row.run: self.starts.get(row.run, []) for row in rows}
        starts = sorted(start.at for run_starts in by_run.values() for start in run_starts)
        if len(rows) > 1:
            self.record(Violation.RECORDED_TWICE, f"{self._describe(slot)} has {len(rows)} runs")
        if not starts:
            checked = self._checked(slot, self._outcome_without_start(slot, rows), starts)
            is_skipped = any((row.state, row.reason) == ("skipped", "overlap") for row in rows)
            return replace(checked, is_skipped_by_overlap=is_skipped)
        self._check_starts(slot, rows, starts)
        if starts[0] < slot.at - self.early:
            self.record(
                Violation.EARLY, f"{self._describe(slot)} started {(slot.at - starts[0]).total_seconds():.3f} s early"
            )
            return self._checked(slot, Outcome.EARLY, starts)
        if self.policies[slot.task].limit or self.policies[slot.task].must_wait:
            return CheckedSlot(slot=slot, outcome=Outcome.LIMITED, lateness=None, started_at=None, starts=len(starts))
        if starts[0] - slot.due <= self.bound:
            return self._checked(slot, Outcome.ON_TIME, starts)
        if slot.requirement == Requirement.MUST and not self._is_affected(slot):
            lateness = (starts[0] - slot.due).total_seconds()
            self.record(Violation.LATE, f"{self._describe(slot)} started {lateness:.1f} s late")
        return self._checked(slot, Outcome.LATE, starts)

    def _check_starts(self, slot: Slot, rows: list[Row], starts: list[datetime]) -> None:
        """Note the violations of a slot that has started."""
        if slot.requirement == Requirement.PAUSED:
            self.record(Violation.PHANTOM, f"{self._describe(slot)} started while its task was paused")
        claims = max(row.claims for row in rows)
        is_in_app = self.policies[slot.task].is_in_app
        if is_in_app and rows[0].state in {"pending", "queued"}:
            claims = max(claims, 1)  # without a claim, the start is reported later; otherwise the run has no end
        if len(starts) > claims:
            self.record(
                Violation.EXECUTED_TWICE, f"{self._describe(slot)} started {len(starts)} times in {claims} attempts"
            )
        elif len(starts) > 1 and is_in_app and sum(not self._may_lack_claim(at) for at in starts) > 1:
            self.record(Violation.EXECUTED_TWICE, f"{self._describe(slot)} started {len(starts)} times in its app")
        elif len(starts) > 1:
            self.retried += 1
        unended = [row.state for row in rows if row.state not in ENDED]
        if unended and starts[-1] <= self.until - self.bound:
            self.record(Violation.UNENDED, f"{self._describe(slot)} is {unended[0]}")

    def _may_lack_claim(self, at: datetime) -> bool:
        """Return whether a connected app may have started a run at this time because Punctual did not answer."""
        return any(
            fault.blocks_claims and fault.began_at <= at <= fault.repaired_at + self.recovery for fault in self.faults
        )

    def _outcome_without_start(self, slot: Slot, rows: list[Row]) -> Outcome:
        """Return the outcome of a slot that has not started."""
        states = {row.state for row in rows}
        if slot.requirement == Requirement.PAUSED and states - {"skipped", "cancelled"}:
            self.record(Violation.PHANTOM, f"{self._describe(slot)} is {states} though its task was paused")
        if slot.requirement != Requirement.MUST or slot.due > self.until - self.bound:
            return Outcome.OPEN
        if self._was_cancelled(slot) and states <= {"skipped", "cancelled"}:
            return Outcome.CANCELLED
        if self.policies[slot.task].is_default and self._may_skip(slot, rows):
            return Outcome.SKIPPED
        if states == {"skipped"} or (not rows and (slot.task, slot.at) in self.represented):
            self.record(Violation.MISSED, f"{self._describe(slot)} is recorded as missed")
            return Outcome.MISSED
        self.record(
            Violation.LOST, f"{self._describe(slot)} never started: its run is {', '.join(states) or 'not recorded'}"
        )
        return Outcome.LOST

    def _may_skip(self, slot: Slot, rows: list[Row]) -> bool:
        """Return whether `catchup: latest` or `overlap: skip` explains why a slot has not started."""
        if not rows:
            return (slot.task, slot.at) in self.represented and self._is_affected(slot)
        if (rows[0].state, rows[0].reason) != ("skipped", "overlap"):
            return False
        # recording the end of the earlier run may take seconds in another app, and a fault may prevent it
        since = min([slot.at, *(fault.began_at for fault in self.faults if self._affects(fault, slot))])
        return any(row.slot < slot.at and self._end(row) >= since - self.bound / 2 for row in self.unskipped[slot.task])

    def _end(self, row: Row) -> datetime:
        """Return the end of a run at the recorder, or the recorded one if no execution has finished."""
        ends = (start.end for start in self.starts[row.run] if not start.is_interrupted)
        return max(ends, default=row.finished_at or self.until)

    def _was_cancelled(self, slot: Slot) -> bool:
        """Return whether its task was paused or deleted before the slot had to start."""
        if slot.cancelled_at is None:
            return False
        return slot.cancelled_at - slot.due <= self.bound or any(
            self._affects(fault, slot) and slot.cancelled_at <= fault.repaired_at + self.recovery
            for fault in self.faults
        )

    def _is_affected(self, slot: Slot) -> bool:
        return any(self._affects(fault, slot) for fault in self.faults)

    def _affects(self, fault: Fault, slot: Slot) -> bool:
        if slot.task in fault.spared:
            return False
        return fault.began_at - self.bound <= slot.due <= fault.repaired_at + self.recovery

    def _checked(self, slot: Slot, outcome: Outcome, starts: list[datetime]) -> CheckedSlot:
        first = starts[0] if starts else None
        lateness = max(0.0, (first - slot.due).total_seconds()) if first else None
        return CheckedSlot(slot=slot, outcome=outcome, lateness=lateness, started_at=first, starts=len(starts))

    def counts_by_task(self, checked_slots: Sequence[CheckedSlot]) -> dict[str, cross_check.TaskCounts]:
        """Return the results of each task, for the cross-check."""
        starts = self.unassigned_starts.copy()
        in_time: Counter[str] = Counter()
        for each in checked_slots:
            starts[each.slot.task] += each.starts
            in_time[each.slot.task] += each.outcome == Outcome.ON_TIME and each.slot.requirement == Requirement.MUST
        return {task: cross_check.TaskCounts(in_time=in_time[task], starts=starts[task]) for task in in_time}

    def _describe(self, slot: Slot) -> str:
        return describe(slot.task, slot.at, self.rows.get((slot.task, slot.at), []))

    def record(self, violation: Violation, message: str) -> None:
        self.counts[violation] += 1
        self.messages[violation].append(f"{violation}: {message}")

    def verdict(self, checked_slots: Sequence[CheckedSlot]) -> Verdict:
        required_slots = [
            each for each in checked_slots if each.slot.requirement == Requirement.MUST and each.outcome != Outcome.OPEN
        ]
        outcomes = Counter(each.outcome for each in required_slots)
        return Verdict(
            slots=len(required_slots),
            on_time=outcomes[Outcome.ON_TIME] + outcomes[Outcome.LIMITED],
            skipped=outcomes[Outcome.SKIPPED],
            skipped_by_overlap=sum(each.is_skipped_by_overlap for each in required_slots),
            late=outcomes[Outcome.LATE],
            cancelled=outcomes[Outcome.CANCELLED],
            retried=self.retried,
            worst=_worst(required_slots),
            worst_without_fault=_worst(each for each in required_slots if not self._is_affected(each.slot)),
            faults=tuple(_fault_verdict(fault, required_slots) for fault in self.faults),
            counts=self.counts,
            violations=tuple(message for kind in Violation for message in self.messages[kind]),
            checked_slots=tuple(checked_slots),
        )


def _fault_verdict(fault: Fault, checked_slots: Sequence[CheckedSlot]) -> FaultVerdict:
    within = [each for each in checked_slots if fault.began_at <= each.slot.due <= fault.repaired_at]
    outcomes = Counter(each.outcome for each in within)
    spared = [each for each in within if each.slot.task in fault.spared]
    waited = [
        each.started_at - fault.repaired_at
        for each in checked_slots
        if each.slot.due <= fault.repaired_at and each.started_at and each.started_at > fault.repaired_at
    ]
    return FaultVerdict(
        name=fault.name,
        slots=len(within),
        on_time=outcomes[Outcome.ON_TIME],
        late=outcomes[Outcome.LATE],
        worst=_worst(within),
        p99=_p99(within),
        after_repair=max(waited, default=timedelta(0)).total_seconds(),
        spared_slots=len(spared),
        worst_spared=_worst(spared),
    )


def _worst(checked_slots: Iterable[CheckedSlot]) -> float:
    return max((each.lateness for each in checked_slots if each.lateness is not None), default=0.0)


def _p99(checked_slots: Iterable[CheckedSlot]) -> float:
    late = sorted(each.lateness for each in checked_slots if each.lateness is not None)
    return late[(len(late) * 99 + 99) // 100 - 1] if late else 0.0


def _earlier_slots(row: Row, slots: Sequence[Slot]) -> list[datetime]:
    """Return the earlier slots of the run's schedule, in order. `missed` does not count those of another schedule."""
    own_schedules = next((slot.schedules for slot in slots if slot.at == row.slot), ())
    earlier = [slot for slot in slots if slot.at < row.slot]
    if own_schedules:
        earlier = [slot for slot in earlier if any(schedule in own_schedules for schedule in slot.schedules)]
    return sorted(slot.at for slot in earlier)


def describe(task: str, at: datetime, rows: Iterable[Row]) -> str:
    """Name a slot and its runs."""
    return " ".join([f"{task} at {at:%Y-%m-%d %H:%M:%S.%f}", *(f"({row})" for row in rows)])
