"""The parts of the workers that runs may wait for. Each is simulated alone, and the longest wait counts. Pure."""

from collections.abc import Collection, Iterator, Sequence

from app.dispatch import places
from app.forecast import queue_model
from app.forecast.processors import Cores, ProcessorSimulation
from app.forecast.queue_model import Kind, Load, Loads, Need, Pool, Stage
from app.forecast.simulation import Supply
from app.messages import HOST_PREFIX
from app.monitoring import bottlenecks
from app.monitoring.bottlenecks import Capacity

CALL_OVERHEAD = 0.001
"""Seconds of processor time for a run on an event loop. It is a measured value, with PostgreSQL and the beats."""


def of(loads: Loads, pools: Sequence[Pool], external: Collection[str]) -> Iterator[Stage]:
    """Yield the stages for these loads. The workers of other apps are unknown, so their runs never wait."""
    own = {kind: load for kind, load in loads.items() if kind.queue not in external}
    on_loops = {kind for kind in own if kind.capacity != Capacity.POOL and _count(pools, kind.queue, kind.capacity)}
    yield queue_model.pool_stage({kind: load for kind, load in own.items() if kind not in on_loops}, pools)
    for capacity in (Capacity.COMMANDS, Capacity.LOOPS):
        needs = {kind: Need(own[kind]) for kind in own if kind in on_loops and kind.capacity == capacity}
        yield _on_loops(capacity, needs, pools)
    # a queue without a worker has no cores
    counted = {kind: load for kind, load in own.items() if _count(pools, kind.queue, "cores")}
    needs = {kind: _need_for_start(kind, load, pools) for kind, load in counted.items()}
    yield Stage(Capacity.POOL, needs, _shared_processors(pools), bottlenecks.PROCESSORS)
    needs = {kind: _need_alone(load) for kind, load in counted.items() if kind.computes}
    yield Stage(Capacity.POOL, needs, _cores(pools), bottlenecks.PROCESSORS, ProcessorSimulation)


def advice(queue: str, capacity: Capacity, pools: Sequence[Pool]) -> str:
    """Return one sentence that names the full part of a queue's workers, and the remedy."""
    own_pools = [pool for pool in pools if queue in pool.queues]
    if not own_pools:
        return f"Queue {queue} has no worker: start one with -Q {queue}."
    return own_pools[0].bounds.get(capacity, bottlenecks.MAXIMUM)


def _count(pools: Sequence[Pool], queue: str, name: str) -> int:
    return sum(pool.places.get(name, 0) for pool in pools if queue in pool.queues)


def _on_loops(capacity: Capacity, needs: dict[Kind, Need], pools: Sequence[Pool]) -> Stage:
    for kind, need in needs.items():
        per_host = _count(pools, kind.queue, "host_places")
        if kind.resource.startswith(HOST_PREFIX) and 0 < per_host < _count(pools, kind.queue, capacity):
            needs[kind] = need._replace(room=per_host)
    supplies = []
    for pool in pools:
        if count := pool.places.get(capacity):
            reserve = places.reserve_for_one(count) if pool.bounds.get(capacity) == bottlenecks.PLACES else 0
            supplies.append(Supply(queues=pool.queues, minimum=count, maximum=count, reserve=reserve))
    return Stage(capacity, needs, supplies)


def _shared_processors(pools: Sequence[Pool]) -> list[Supply]:
    """Return places for the processor time of all runs. Each target and priority gets one, whatever the others need."""
    return [
        Supply(queues=pool.queues, minimum=count, maximum=count, reserve=1, is_shared=True)
        for pool in pools
        if (count := pool.places.get("short_load"))
    ]


def _cores(pools: Sequence[Pool]) -> list[Supply]:
    return [
        Cores(queues=pool.queues, cores=cores, minimum=max(1, pool.places["least"]), maximum=pool.places["max_load"])
        for pool in pools
        if (cores := pool.places.get("cores"))
    ]


def _need_for_start(kind: Kind, load: Load, pools: Sequence[Pool]) -> Need:
    """Return the processor time for which a run keeps the next one waiting."""
    cores = _count(pools, kind.queue, "cores")
    if kind.capacity != Capacity.POOL:
        return Need(load, lambda _: CALL_OVERHEAD, room=min(cores, _count(pools, kind.queue, "event_loops") or cores))
    factor = _count(pools, kind.queue, "short_load") / cores * load.processor_share
    most = max(places.LONG_RUN * load.mean_load, CALL_OVERHEAD)
    return Need(
        load,
        lambda duration: min(duration * factor + queue_model.BATCH_OVERHEAD, most),
        is_reported=not kind.computes,
    )


def _need_alone(load: Load) -> Need:
    """Return the duration of a CPU-bound run that has a core for itself."""
    factor = load.processor_share / load.mean_load
    return Need(load, lambda duration: duration * factor + queue_model.BATCH_OVERHEAD)
