"""The faults of the drill: how each is injected and repaired.

An injection is a context manager. It breaks something when it is entered, and has repaired it when it is left. Two
injections that affect different parts can be active at the same time.
"""

import random
import signal
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial

import psutil
import psycopg
from support.ports import free_port

from app.messages import async_queue
from beat import redbeat_entries
from deploy.server import supervisor
from drill import jobs, servers, stack, tcp_proxy
from drill.executions import Silence
from drill.postgres_failover import Pair
from drill.rabbitmq_cluster import Cluster
from drill.recorder import RunningRecorder
from drill.redis_sentinel import SentinelCluster
from drill.servers import Redis
from drill.stack import BUCKETS, FAIL_POINT, KINDS, Process, Stack
from drill.workload import Workload

QUEUE = "default"
BACKLOG = 1000

MIN_QUEUED_SHARE = 0.75
"""A fifth of the backlog are HTTP calls. They go to the queue of the event loops."""

BACKLOG_AHEAD = 18.0
"""Seconds to register a backlog before its slot. That takes up to 5 s on two free cores."""

SENDING_SECONDS = 0.3
"""Seconds in which beats have sent the runs that they recorded as queued."""

APP_BACKLOG = 60
"""Deferred calls in a backlog. The app's worker fetches 24."""

READY_LINES = {"beat": "beat: Starting...", "worker": " ready.", "app": " ready."}
"""The log line of each kind of process when it is ready."""

DRAIN_SECONDS = 2.0
"""Seconds in which a web process has answered its last requests."""

FAIL_POINT_TIMEOUT = 60.0
"""Seconds in which a process with a fail point must have reached it."""


@dataclass(kw_only=True)
class DrillContext:
    """The parts that an injection may use."""

    stack: Stack
    workload: Workload
    recorder: RunningRecorder
    random: random.Random
    until_checked: ExitStack
    silences: list[Silence] = field(default_factory=list)
    breaches: list[str] = field(default_factory=list)
    """Exceeded bounds that an injection has measured itself. An exception would leave the slots unchecked."""

    @contextmanager
    def silence(self, *, is_frozen: bool = False) -> Iterator[None]:
        """Note that a worker cannot renew its leases inside the block."""
        since = datetime.now(UTC)
        yield
        self.silences.append(Silence(since, datetime.now(UTC), is_frozen))

    def leader(self, shard: int = 0) -> Process:
        """Return the beat that holds the most buckets of a shard. Usually two beats hold equally many."""
        beats = [beat for beat in self.stack.of("beat") if beat.shard == shard]
        return max(self.random.sample(beats, len(beats)), key=self.stack.buckets)


Injection = Callable[[DrillContext], AbstractContextManager[None]]


# beats


@contextmanager
def kill_leader(context: DrillContext, shard: int = 0) -> Iterator[None]:
    leader = context.leader(shard)
    before = leader.pid
    leader.signal(signal.SIGKILL)
    yield
    servers.poll(lambda: leader.pid != before, within=FAIL_POINT_TIMEOUT, description="a new beat")


@contextmanager
def pause_leader(context: DrillContext) -> Iterator[None]:
    with context.leader().paused():
        yield


def stop_beats(*, remaining: int) -> Injection:
    """Kill all beats except for `remaining` of them, without a restart."""

    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        beats = context.random.sample(context.stack.of("beat"), len(context.stack.of("beat")) - remaining)
        with ExitStack() as exit_stack:
            for beat in beats:
                exit_stack.enter_context(beat.stopped())
            yield

    return inject


# spare processes


@contextmanager
def spare_process(context: DrillContext, kind: str, options: str = "", **settings: str) -> Iterator[Process]:
    """Start one more process of a kind and wait until it is ready. While it runs, the load uses it if it is a web."""
    is_web = kind == "web"
    env = {"PORT": str(free_port())} if is_web else context.stack.own(f"{kind}.spare")
    with context.stack.spare(kind, options, **env, **settings) as spare:
        wait_up(context, spare)
        if not is_web:
            yield spare
            return
        context.workload.use_api(stack.api(port_of(spare)))
        try:
            yield spare
        finally:
            context.workload.use_api(context.stack.api)
            time.sleep(DRAIN_SECONDS)


def wait_up(context: DrillContext, process: Process) -> None:
    servers.poll(lambda: is_up(context.stack, process), within=FAIL_POINT_TIMEOUT, description=process.name)


def is_up(stack_: Stack, process: Process) -> bool:
    """Return whether a process is ready since its last start: a web answers; beats and workers have logged so."""
    if process.kind == "web":
        return stack_.answers(port_of(process))
    return any(READY_LINES[process.kind] in line for line in process.lines())


def port_of(web: Process) -> int:
    return int(web.env["PORT"])


# fail points


def beat_fails(point: str, pause: float) -> Injection:
    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        beat = context.random.choice(context.stack.of("beat"))
        beat.restart(**{FAIL_POINT: _fail_point(point, context.random.randint(1, 20), pause)})
        armed_pid = beat.pid
        yield
        _wait_passed(beat, point, pause)
        if not pause:
            servers.poll(lambda: beat.pid != armed_pid, within=FAIL_POINT_TIMEOUT, description="a new beat")

    return inject


def worker_fails(point: str, pause: float) -> Injection:
    """Inject a fault into a second worker and stop it afterwards, because processes that it starts in place of dead
    ones have the same fail point."""

    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        fail_point = _fail_point(point, context.random.randint(3, 8), pause)
        with context.stack.spare("worker", **{FAIL_POINT: fail_point}) as worker:
            yield
            _wait_passed(worker, point, pause)

    return inject


def _fail_point(point: str, nth: int, pause: float) -> str:
    return f"{point}:{nth}:{f'pause={pause:g}' if pause else 'kill'}"


def _wait_passed(process: Process, point: str, pause: float) -> None:
    """Wait until the process has logged its fail point and, if it pauses there, until the pause is over."""
    log_text = f"fail point {point}:"
    description = f"{process.name} at the fail point {point}"
    servers.poll(
        lambda: any(log_text in line for line in process.lines()), within=FAIL_POINT_TIMEOUT, description=description
    )
    time.sleep(pause)


@contextmanager
def kill_worker(context: DrillContext) -> Iterator[None]:
    context.stack.of("worker")[0].kill()
    yield


@contextmanager
def pause_worker(context: DrillContext) -> Iterator[None]:
    with context.silence(is_frozen=True), context.stack.of("worker")[0].paused():
        yield


@contextmanager
def kill_event_loop(context: DrillContext) -> Iterator[None]:
    _event_loop(context).kill()
    yield


@contextmanager
def pause_event_loop(context: DrillContext) -> Iterator[None]:
    loop = _event_loop(context)
    loop.suspend()
    try:
        yield
    finally:
        with suppress(psutil.NoSuchProcess):  # its worker kills a loop that stays blocked
            loop.resume()


def _event_loop(context: DrillContext) -> psutil.Process:
    """Return an event loop process of a worker. It is the child with the most threads and no programs."""
    worker = psutil.Process(context.stack.of("worker")[0].pid)
    return max((child for child in worker.children() if not child.children()), key=psutil.Process.num_threads)


@contextmanager
def kill_command_loop(context: DrillContext) -> Iterator[None]:
    _command_loop(context).kill()
    yield


@contextmanager
def kill_reaper(context: DrillContext) -> Iterator[None]:
    _command_loop(context).children()[0].kill()
    yield


def _command_loop(context: DrillContext) -> psutil.Process:
    worker = psutil.Process(context.stack.of("worker")[0].pid)
    return max(worker.children(), key=lambda child: len(child.children(recursive=True)))


@contextmanager
def restart_worker(context: DrillContext) -> Iterator[None]:
    context.stack.of("worker")[0].restart()
    yield


def beside_another_worker(inject: Injection) -> Injection:
    """Inject a fault while a second worker runs, which uses no links. It stays, so that its jobs can finish."""

    @contextmanager
    def beside(context: DrillContext) -> Iterator[None]:
        urls = {"DATABASE_URL": context.stack.database_url, "BROKER_URL": context.stack.broker_url}
        context.until_checked.enter_context(spare_process(context, "worker", **urls))
        with inject(context):
            yield

    return beside


# stores


@contextmanager
def empty_redis(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.redis, Redis)
    context.stack.redis.empty()
    yield


def stop_redis(*, comes_back_empty: bool) -> Injection:
    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        assert isinstance(context.stack.redis, Redis)
        with context.stack.redis.stopped(comes_back_empty=comes_back_empty):
            yield

    return inject


@contextmanager
def fail_over_redis(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.redis, SentinelCluster)
    with context.stack.redis.failing_over():
        yield


@contextmanager
def redis_fails_over_at_a_lease(context: DrillContext) -> Iterator[None]:
    """Kill the master within 50 ms after a lease was acquired, possibly before a replica has received it."""
    assert isinstance(context.stack.redis, SentinelCluster)
    leader = context.leader()
    with context.stack.redis.client() as client:
        locks = [redbeat_entries.lock_key(bucket) for bucket in range(BUCKETS)]
        lock_holders = set(client.mget(locks))
        leader.signal(signal.SIGKILL)
        end = time.monotonic() + FAIL_POINT_TIMEOUT
        while set(client.mget(locks)) - {None} <= lock_holders:
            if time.monotonic() > end:
                raise supervisor.StartError("no lease was acquired")
            time.sleep(0.005)
    with context.stack.redis.failing_over(at_once=True):
        yield


@contextmanager
def stop_rabbitmq(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.rabbitmq, servers.Store)
    with context.stack.rabbitmq.stopped():
        yield


@contextmanager
def stop_rabbitmq_node(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.rabbitmq, Cluster)
    with context.stack.rabbitmq.without_one():
        yield


@contextmanager
def stop_database(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.database, servers.Store)
    with context.stack.database.stopped():
        yield


@contextmanager
def fail_over_database(context: DrillContext) -> Iterator[None]:
    assert isinstance(context.stack.database, Pair)
    with context.stack.database.failing_over():
        yield


def queue_loses(*, is_deleted: bool) -> Injection:
    """Purge or delete the queues with a backlog while the links of the workers are silent, so that it stays there.

    The queue of the connected app is only purged. On Redis, there is no difference.
    """

    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        at = datetime.now(UTC) + timedelta(seconds=BACKLOG_AHEAD)
        context.workload.burst(BACKLOG, at)
        if context.stack.has_app:  # earlier, so that they are sent when the others are
            context.workload.defer(jobs.app_call, APP_BACKLOG, at - timedelta(seconds=0.1))
        silent_at = at - timedelta(seconds=0.3)
        require_registered_before(silent_at)
        sleep_until(silent_at)
        least = int(BACKLOG * MIN_QUEUED_SHARE)
        with _broken(["worker", "app"], "RabbitMQ", "silent")(context), context.stack.connect() as connection:
            channel = connection.default_channel
            servers.poll(lambda: _queued(context.stack) >= least, within=10, description=f"a backlog of {least}")
            time.sleep(SENDING_SECONDS)
            is_amqp = connection.transport.driver_type == "amqp"
            empty = channel.queue_delete if is_deleted and is_amqp else channel.queue_purge
            for queue in (QUEUE, async_queue(QUEUE)):
                empty(queue)
            if context.stack.has_app:
                purge = partial(channel.queue_purge, jobs.APP_QUEUE)
                servers.poll(purge, within=10, description="a backlog of the app")
        yield

    return inject


def _queued(stack: Stack) -> int:
    """Return the number of queued runs. A message may carry several of them."""
    return _count(stack, "queued")


def _count(stack: Stack, state: str) -> int:
    url = stack.record_url.replace("postgresql+psycopg:", "postgresql:", 1)
    with psycopg.connect(url, connect_timeout=5) as connection:
        row = connection.execute("SELECT count(*) FROM runs WHERE state = %s", [state]).fetchone()
    return int(row[0]) if row else 0


def link(process_or_kind: str, store: str, mode: str) -> Injection:
    """Break the links of a process, or of all processes of a kind, to a server."""
    return _broken([process_or_kind], store, mode)


def every_link(store: str, mode: str) -> Injection:
    """Disconnect all processes from a server that is running."""
    return _broken([*KINDS, "app"], store, mode)


def _broken(processes_or_kinds: Collection[str], store: str, mode: str) -> Injection:
    @contextmanager
    def inject(context: DrillContext) -> Iterator[None]:
        with ExitStack() as broken:
            if store == "PostgreSQL" and list(processes_or_kinds) == ["worker"]:
                broken.enter_context(context.silence())
            for (name, server), each in context.stack.links.items():
                if server == store and not {name, name.partition(".")[0]}.isdisjoint(processes_or_kinds):
                    broken.enter_context(tcp_proxy.MODES[mode](each))
            yield

    return inject


def require_registered_before(deadline: datetime) -> None:
    """Raise if the tasks for a fault were registered too late, because the fault would then prove nothing."""
    late = (datetime.now(UTC) - deadline).total_seconds()
    if late > 0:
        raise RuntimeError(f"registering the tasks took {late:.1f} s too long. Repeat this on a less busy machine")


def sleep_until(at: datetime) -> None:
    time.sleep(max(0.0, (at - datetime.now(UTC)).total_seconds()))
