"""Faults while workers are busy with calls, commands or a burst."""

from drill import injections, situations
from drill.faults import OUTAGE_SECONDS, Bound, Fault, single_variant
from drill.injections import Injection


def _fault_amid_calls(
    name: str, inject: Injection, broken_parts: str, bound: Bound, hold: float = 0.0, *, needs_rabbitmq: bool = False
) -> Fault:
    return Fault(
        name=f"calls: {name}",
        variants=single_variant(f"calls: {name}", inject, [broken_parts], hold, min(hold, 12)),
        bound=bound,
        hits=2,
        between=15,
        needs_rabbitmq=needs_rabbitmq,
    )


_amid = situations.amid_calls
AMID_CALLS = (
    _fault_amid_calls(
        "event loop killed",
        _amid(injections.kill_event_loop),
        "worker",
        Bound(worst=10, restarts=False, interruptions=True),
    ),
    _fault_amid_calls(
        "worker killed",
        injections.beside_another_worker(_amid(injections.kill_worker)),
        "worker",
        Bound(worst=10, interruptions=True),
        12,
    ),
    _fault_amid_calls(
        "worker paused", _amid(injections.pause_worker), "worker", Bound(max_after_repair=10, restarts=False), 15
    ),
    _fault_amid_calls(
        "PostgreSQL gone", _amid(injections.stop_database), "PostgreSQL", Bound(max_after_repair=10, restarts=False), 15
    ),
    _fault_amid_calls(
        "RabbitMQ gone",
        _amid(injections.stop_rabbitmq),
        "RabbitMQ",
        Bound(max_after_repair=10, restarts=False),
        30,
        needs_rabbitmq=True,
    ),
    _fault_amid_calls(
        "link cut",
        _amid(injections.link("worker", "PostgreSQL", "cut")),
        "PostgreSQL",
        Bound(max_after_repair=10, restarts=False),
        OUTAGE_SECONDS,
    ),
    _fault_amid_calls(
        "queue purged",
        _amid(injections.queue_loses(is_deleted=False)),
        "RabbitMQ",
        Bound(worst=10, restarts=False),
    ),
)
"""With 500 HTTP calls in flight."""

BEYOND_LEASE_SECONDS = 36.0
_UNHARMED = Bound(max_after_repair=10, restarts=False)
_REPEATED = Bound(worst=10, interruptions=True)
_cut = injections.link("worker", "PostgreSQL", "cut")


def _fault_amid_commands(name: str, inject: Injection, bound: Bound, hold: float = 0.0) -> Fault:
    """Return a fault with a second worker, which would start any run that is wrongly repeated."""
    name, inject = f"commands: {name}", situations.amid_commands(injections.beside_another_worker(inject))
    return Fault(name=name, variants=single_variant(name, inject, ["worker"], hold, hold), bound=bound, hits=1)


AMID_COMMANDS = (
    _fault_amid_commands("worker paused within the lease", injections.pause_worker, _UNHARMED, OUTAGE_SECONDS),
    _fault_amid_commands("link cut within the lease", _cut, _UNHARMED, OUTAGE_SECONDS),
    _fault_amid_commands("link cut beyond the lease", _cut, _UNHARMED, BEYOND_LEASE_SECONDS),
    _fault_amid_commands("PostgreSQL gone", injections.stop_database, _UNHARMED, BEYOND_LEASE_SECONDS),
    _fault_amid_commands("worker killed", injections.kill_worker, _REPEATED, 12),
    _fault_amid_commands("worker stopped", injections.restart_worker, _REPEATED, 12),
    _fault_amid_commands("event loop killed", injections.kill_command_loop, _REPEATED, 6),
    _fault_amid_commands("reaper killed", injections.kill_reaper, _REPEATED, 6),
)
"""With 200 commands of 60 s running."""

BEFORE, DURING = -0.7, 0.4

PREPARING = -2.0
"""Seconds from the slot to a moment at which the beats and the workers are preparing the burst."""


def _fault_around_burst(name: str, inject: Injection, offset: float, bound: Bound = _REPEATED) -> Fault:
    name, inject = f"burst: {name}", injections.beside_another_worker(situations.around_burst(inject, offset))
    return Fault(name=name, variants=single_variant(name, inject, ["worker"], 12, 12), bound=bound, hits=1)


AROUND_BURSTS = (
    _fault_around_burst("worker killed before", injections.kill_worker, BEFORE),
    _fault_around_burst("worker killed during", injections.kill_worker, DURING),
    _fault_around_burst("worker paused", injections.pause_worker, BEFORE),
    _fault_around_burst("link cut", _cut, BEFORE),
    _fault_around_burst("event loop killed", injections.kill_event_loop, DURING),
    _fault_around_burst("event loop paused", injections.pause_event_loop, BEFORE),
    _fault_around_burst("leader killed", injections.kill_leader, BEFORE, Bound(worst=10)),
    _fault_around_burst("Redis emptied", injections.empty_redis, BEFORE, Bound(worst=10)),
    _fault_around_burst("PostgreSQL gone", injections.stop_database, DURING, _UNHARMED),
    _fault_around_burst("2 s before, leader killed", injections.kill_leader, PREPARING, Bound(worst=10)),
    _fault_around_burst("2 s before, worker killed", injections.kill_worker, PREPARING),
    _fault_around_burst("2 s before, PostgreSQL gone", injections.stop_database, PREPARING, _UNHARMED),
)
"""With 4,000 calls on two workers."""
