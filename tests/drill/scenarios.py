"""The faults of the drill, their frequency and duration. Each fault is one row of its table."""

import os
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from drill import injections, service_faults, shard_faults, shortage_faults, start_faults, upgrades, worker_faults
from drill.faults import OUTAGE_SECONDS, Bound, Fault, Variant, single_variant
from drill.injections import DrillContext, Injection
from drill.stack import KINDS, STORES

FAIL_PAUSE = 6.0
"""Seconds for which a process pauses at a fail point: longer than a lease."""

MINUTE = 60.0
PAIR_SECONDS = 10.0
"""Seconds that two simultaneous faults last."""


def every_link(store: str, mode: str) -> Variant:
    """Disconnect all processes from a server that is running."""
    inject = injections.every_link(store, mode)
    return Variant(
        name=f"{store} {mode}", inject=inject, broken_parts=frozenset({store}), hold=OUTAGE_SECONDS, short_hold=8
    )


def _link_fault(name: str, of: str, bound: Bound) -> Fault:
    return Fault(
        name=f"link of {name} cut or silent",
        variants=tuple(
            Variant(
                name=f"{name} to {store} {mode}",
                inject=injections.link(of, store, mode),
                broken_parts=frozenset({store}),
                hold=OUTAGE_SECONDS,
                short_hold=5,
            )
            for store in STORES
            for mode in ("cut", "silent")
        ),
        bound=bound,
        hits=1,
        between=8,
        in_short_drill=name == "beat",
    )


def _fail_point_fault(kind: str, point: str, make: Callable[[str, float], Injection], bound: Bound) -> Fault:
    return Fault(
        name=f"{kind} fails at {point}",
        variants=tuple(
            Variant(
                name=f"{kind} {word} at {point}",
                inject=make(point, pause),
                broken_parts=frozenset({kind}),
                waits=True,
            )
            for word, pause in (("killed", 0.0), ("asleep", FAIL_PAUSE))
        ),
        bound=bound,
        hits=5,
        between=6,
    )


SINGLE_FAULTS: tuple[Fault, ...] = (
    Fault(
        name="leader killed",
        variants=single_variant("leader killed", injections.kill_leader, ["beat"]),
        bound=Bound(worst=8),
        hits=20,
        bursts=True,
        between=8,
        in_short_drill=True,
    ),
    Fault(
        name="leader paused",
        variants=tuple(
            Variant(
                name=f"leader paused {hold} s",
                inject=injections.pause_leader,
                broken_parts=frozenset({"beat"}),
                hold=hold,
                short_hold=min(hold, 8),
            )
            for hold in (3, 15, 30)
        ),
        bound=Bound(worst=8),
        hits=5,
        bursts=True,
        between=6,
        in_short_drill=True,
    ),
    Fault(
        name="worker killed",
        variants=single_variant(
            "worker killed", injections.beside_another_worker(injections.kill_worker), ["worker"], 12, 8
        ),
        bound=Bound(worst=10, interruptions=True),
        hits=3,
        between=15,
        in_short_drill=True,
    ),
    *(
        _fail_point_fault("beat", point, injections.beat_fails, Bound(worst=10))
        for point in ("fired", "published", "confirmed")
    ),
    *(
        _fail_point_fault("worker", point, injections.worker_fails, Bound(worst=10, interruptions=True))
        for point in ("claimed", "called", "recorded")
    ),
    Fault(
        name="Redis emptied",
        variants=single_variant("Redis emptied", injections.empty_redis, ["Redis"]),
        bound=Bound(worst=8, restarts=False),
        hits=5,
        bursts=True,
        in_short_drill=True,
    ),
    Fault(
        name="Redis gone",
        variants=single_variant("Redis gone", injections.stop_redis(comes_back_empty=False), ["Redis"], 30, 8),
        bound=Bound(worst=8, restarts=False),
        hits=2,
        in_short_drill=True,
    ),
    Fault(
        name="Redis gone, and back empty",
        variants=single_variant(
            "Redis gone, and back empty", injections.stop_redis(comes_back_empty=True), ["Redis"], 30, 6
        ),
        bound=Bound(worst=8, restarts=False),
        hits=2,
    ),
    Fault(
        name="RabbitMQ gone",
        variants=single_variant("RabbitMQ gone", injections.stop_rabbitmq, ["RabbitMQ"], 30, 6),
        bound=Bound(max_after_repair=10, restarts=False),
        hits=2,
        between=15,
        needs_rabbitmq=True,
        in_short_drill=True,
    ),
    Fault(
        name="PostgreSQL gone",
        variants=single_variant("PostgreSQL gone", injections.stop_database, ["PostgreSQL"], 15, 6),
        bound=Bound(max_after_repair=10, restarts=False),
        hits=3,
        between=12,
        in_short_drill=True,
    ),
    Fault(
        name="queue purged",
        variants=single_variant("queue purged", injections.queue_loses(is_deleted=False), ["RabbitMQ"]),
        bound=Bound(worst=10, restarts=False),
        hits=3,
        between=15,
        in_short_drill=True,
    ),
    Fault(
        name="queue deleted",
        variants=single_variant("queue deleted", injections.queue_loses(is_deleted=True), ["RabbitMQ"]),
        bound=Bound(worst=10, restarts=False),
        hits=3,
        between=15,
    ),
    *(_link_fault(kind, kind, Bound(max_after_repair=10, restarts=False)) for kind in KINDS),
    _link_fault("one beat", "beat.1", Bound(worst=10, restarts=False)),
    Fault(
        name="all beats but one gone",
        variants=single_variant("all beats but one gone", injections.stop_beats(remaining=1), ["beat"], 15, 6),
        bound=Bound(worst=8),
        hits=3,
    ),
    Fault(
        name="all beats gone",
        variants=single_variant("all beats gone", injections.stop_beats(remaining=0), ["beat"], 30, 6),
        bound=Bound(max_after_repair=10),
        hits=2,
        between=12,
    ),
    Fault(
        name="Redis failing over",
        variants=single_variant("Redis failing over", injections.fail_over_redis, ["Redis"]),
        bound=Bound(worst=10),
        hits=5,
        between=12,
        bursts=True,
        replicated=True,
        needs_rabbitmq=True,
    ),
    Fault(
        name="Redis failing over at a lease",
        variants=single_variant(
            "Redis failing over at a lease", injections.redis_fails_over_at_a_lease, ["Redis", "beat"]
        ),
        bound=Bound(worst=10),
        hits=5,
        between=12,
        replicated=True,
        needs_rabbitmq=True,
    ),
    Fault(
        name="RabbitMQ losing a node",
        variants=single_variant("RabbitMQ losing a node", injections.stop_rabbitmq_node, ["RabbitMQ"], 15, 8),
        bound=Bound(worst=10, restarts=False),
        hits=3,
        between=15,
        replicated=True,
        needs_rabbitmq=True,
    ),
    Fault(
        name="PostgreSQL failing over",
        variants=single_variant("PostgreSQL failing over", injections.fail_over_database, ["PostgreSQL"]),
        bound=Bound(max_after_repair=10, restarts=False),
        hits=4,
        between=20,
        replicated=True,
        needs_rabbitmq=True,
    ),
)


UPGRADES = (
    Fault(
        name="every process replaced",
        variants=single_variant("every process replaced", upgrades.replace_each, KINDS),
        bound=Bound(worst=8, no_failed_requests=True, interruptions=True),
        hits=2,
        between=15,
    ),
    Fault(
        name="upgrade from the previous release",
        variants=single_variant("upgrade from the previous release", upgrades.replace_release, ["PostgreSQL", *KINDS]),
        bound=Bound(worst=8, no_failed_requests=True, interruptions=True),
        hits=1,
        previous=True,
    ),
)
"""A drill without faults: the steps that operators take with each release."""

PAIRS = 20


def combine_variants(first: Variant, second: Variant) -> Variant:
    """Combine two variants that happen at the same time."""
    first, second = sorted((first, second), key=lambda variant: not variant.waits)

    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        with first.inject(context), second.inject(context):
            yield

    return Variant(
        name=f"{first.name} + {second.name}",
        inject=inject,
        broken_parts=first.broken_parts | second.broken_parts,
        hold=max(3.0, min(PAIR_SECONDS, first.hold, second.hold)),
        short_hold=4,
    )


def pairs(seed: int, count: int = PAIRS, *, own_rabbitmq: bool = True) -> Fault:
    """Return random pairs of faults that break different parts."""
    rng = random.Random(seed)
    usable = [fault for fault in SINGLE_FAULTS if not fault.replicated and (own_rabbitmq or not fault.needs_rabbitmq)]
    variants_by_name: dict[str, Variant] = {}
    while len(variants_by_name) < count:
        one, other = rng.sample(usable, 2)
        first, second = rng.choice(one.variants), rng.choice(other.variants)
        if not first.broken_parts & second.broken_parts:
            pair = combine_variants(first, second)
            variants_by_name[pair.name] = pair
    return Fault(
        name="two faults at once",
        variants=tuple(variants_by_name.values()),
        bound=Bound(executed_twice=True, interruptions=True),
        hits=1,
        between=12,
    )


def soak(minutes: int, seed: int, *, own_rabbitmq: bool = True) -> Fault:
    """Return one load with a fault each minute, chosen from all faults that a stack without standbys survives."""
    rng = random.Random(seed)
    usable = [fault for fault in SINGLE_FAULTS if not fault.replicated and (own_rabbitmq or not fault.needs_rabbitmq)]
    return Fault(
        name=f"soak of {minutes} minutes",
        variants=tuple(rng.choice(rng.choice(usable).variants) for _ in range(minutes)),
        bound=Bound(no_growth=True, interruptions=True),
        hits=1,
        min_interval=MINUTE,
    )


def all_faults(seed: int, *, own_rabbitmq: bool) -> list[Fault]:
    """Return all faults, without those that stop RabbitMQ unless it is the drill's own, and those that need root
    unless it has that. Faults of one stack are adjacent."""
    rows = [
        *SINGLE_FAULTS,
        *start_faults.FAULTS,
        *worker_faults.AMID_CALLS,
        *worker_faults.AMID_COMMANDS,
        *worker_faults.AROUND_BURSTS,
        *(fault for fault in shortage_faults.FAULTS if os.geteuid() == 0 or not fault.needs_root),
        *shard_faults.FAULTS,
        *UPGRADES,
        *service_faults.FAULTS,
        pairs(seed, own_rabbitmq=own_rabbitmq),
    ]
    usable = (fault for fault in rows if own_rabbitmq or not fault.needs_rabbitmq)
    return sorted(usable, key=lambda fault: (fault.replicated, fault.previous))


def combine_faults(name: str, faults: Sequence[Fault], *, bound: Bound | None = None) -> Fault:
    """Combine several faults into one row with one load."""
    variants = tuple(variant for fault in faults for variant in fault.variants)
    return replace(faults[0], name=name, variants=variants, bound=bound or faults[0].bound)
