"""Faults of a stack with two shards. Each has its own PostgreSQL server, two beats and a worker."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from drill import injections, servers, stack
from drill.faults import Bound, Fault, Variant
from drill.injections import DrillContext
from drill.stack import Stack

SHARDS = 2

OUTAGE_SECONDS = 20.0
"""Longer than the 10 s of the promise, so that a run is late if it waits for a shard that it does not need."""


def stores(folder: Path, exit_stack: ExitStack) -> Stack:
    sharded = stack.usual_stores(folder, exit_stack)
    for shard in range(1, SHARDS):
        home = folder / f"shard-{shard}"
        home.mkdir()
        sharded.further_shards.append(exit_stack.enter_context(servers.database(home)))
    return sharded


def _shard_killed(shard: int) -> Fault:
    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        server = context.stack.further_shards[shard - 1][0] if shard else context.stack.database
        assert isinstance(server, servers.Store)
        with server.stopped():
            yield

    variant = Variant(
        name=f"shard {shard} killed",
        inject=inject,
        broken_parts=frozenset({"PostgreSQL"}),
        hold=OUTAGE_SECONDS,
        short_hold=OUTAGE_SECONDS,
        dead_shard=shard,
    )
    return Fault(
        name=f"shards: {variant.name}",
        variants=(variant,),
        bound=Bound(max_after_repair=10, restarts=False, no_internal_errors=True),
        hits=3,
        between=30,  # no task with a name can be created during a hit, so the one-time tasks must fill up again
        stores=stores,
    )


def _leader_killed(shard: int) -> Variant:
    return Variant(
        name=f"leader of shard {shard} killed",
        inject=lambda context: injections.kill_leader(context, shard),
        broken_parts=frozenset({"beat"}),
    )


FAULTS = (
    *map(_shard_killed, range(SHARDS)),
    Fault(
        name="shards: leader killed",
        variants=tuple(map(_leader_killed, range(SHARDS))),
        bound=Bound(worst=8, no_failed_requests=True),
        hits=5,
        bursts=True,
        between=8,
        stores=stores,
    ),
)
