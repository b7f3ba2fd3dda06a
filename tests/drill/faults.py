"""What a fault consists of: its variants, and the limits that the system must keep meanwhile."""

from collections.abc import Sequence
from dataclasses import dataclass

from drill.injections import Injection
from drill.stack import Stores
from drill.violations import Violation

OUTAGE_SECONDS = 20.0


@dataclass(frozen=True, kw_only=True)
class Variant:
    """One way to inject a fault."""

    name: str
    inject: Injection
    broken_parts: frozenset[str]
    """The parts that it breaks. Two faults at the same time must not break the same part."""
    hold: float = 0.0
    """Seconds from the fault to its repair, in the full drill."""
    short_hold: float = 0.0
    """The same in a short drill."""
    waits: bool = False
    """Whether it repairs itself. Of two simultaneous faults, such a one begins first."""
    dead_shard: int | None = None
    """The shard that it stops. Runs that do not need that shard must be on time."""


@dataclass(frozen=True, kw_only=True)
class Bound:
    """The limits of a fault. In any case no slot may be lost, recorded twice, early, or without a schedule."""

    worst: float | None = None
    """Seconds of lateness of any slot."""
    max_after_repair: float | None = None
    """Seconds from the repair to the last start of a slot that waited for it."""
    restarts: bool = True
    """Whether a process may end."""
    no_growth: bool = False
    """Whether memory, files and connections must not grow."""
    no_failed_requests: bool = False
    """Whether each request must succeed."""
    no_internal_errors: bool = False
    """Whether 503 is the only server error that the workload's changes may get."""
    executed_twice: bool = False
    """Whether a run may be executed twice without a second recorded attempt."""
    interruptions: bool = False
    """Whether a job may be interrupted and repeated although its lease has not expired."""

    def tolerates(self, violation: Violation) -> bool:
        if violation == Violation.EXECUTED_TWICE:
            return self.executed_twice
        return violation == Violation.INTERRUPTED and self.interruptions

    def __str__(self) -> str:
        words = []
        if self.worst is not None:
            words.append(f"late ≤ {self.worst:g} s")
        if self.max_after_repair is not None:
            words.append(f"≤ {self.max_after_repair:g} s after the repair")
        if self.no_failed_requests:
            words.append("no request fails")
        if not self.restarts:
            words.append("no restarts")
        if self.interruptions:
            words.append("jobs may be repeated")
        if self.no_growth:
            words.append("nothing grows")
        return ", ".join(words) or "none lost, none recorded twice"


@dataclass(frozen=True, kw_only=True)
class Fault:
    """A row of the table."""

    name: str
    variants: tuple[Variant, ...]
    bound: Bound
    hits: int
    """Hits of each variant in the full drill."""
    bursts: bool = False
    """Whether every second hit happens during a burst."""
    between: float = 10.0
    """Seconds from a repair to the next hit."""
    min_interval: float = 0.0
    """Seconds from one hit to the next, unless the repair takes longer."""
    replicated: bool = False
    """Whether it needs servers with failover."""
    previous: bool = False
    """Whether it needs processes of the previous release."""
    stores: Stores | None = None
    """Starts other servers than the usual ones."""
    needs_rabbitmq: bool = False
    """Whether it stops RabbitMQ, which must then belong to the drill."""
    needs_root: bool = False
    """Whether it mounts a file system or creates a control group."""
    in_short_drill: bool = False
    """Whether it is part of the short drill."""


def single_variant(
    name: str, inject: Injection, broken_parts: Sequence[str], hold: float = 0.0, short: float = 0.0
) -> tuple[Variant]:
    return (Variant(name=name, inject=inject, broken_parts=frozenset(broken_parts), hold=hold, short_hold=short),)
