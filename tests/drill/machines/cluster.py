"""The three machines, set up with the scripts and files of deploy/machines as the guide describes."""

import os
import pwd
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import amqp
import httpx
import psycopg
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from deploy.server.supervisor import StartError
from drill import jobs, programs
from drill.machines import network
from drill.machines.machine import Machine

TIMEOUT = 180
ERRORS = (
    OSError,
    RuntimeError,
    amqp.AMQPError,
    amqp.exceptions.MessageNacked,
    httpx.HTTPError,
    psycopg.Error,
    redis.RedisError,
)
"""The errors of a server that is unavailable."""

PACKAGES = "curl iproute2 nftables postgresql rabbitmq-server redis-server util-linux"
APP_TARGETS = f"shop.*@{jobs.APP_QUEUE}"
PROBE_QUEUE = "probe"
DELAY_QUEUES = 28
"""The queues that Celery declares for the connected app. Their elections would slow down later trials."""

# It returns the queues that another node leads or holds. Exclusive queues follow their connections.
LEAD_RABBITMQ = """
    catch ra:transfer_leadership({rabbitmq_metadata, node()}, {rabbitmq_metadata, node()}),
    [catch ra:transfer_leadership(P, {N, node()}) || Q <- rabbit_amqqueue:list(), {N, _} = P <- [amqqueue:get_pid(Q)]],
    timer:sleep(500),
    [amqqueue:get_name(Q) || Q <- rabbit_amqqueue:list(), amqqueue:is_durable(Q), amqqueue:qnode(Q) =/= node()].
"""


def install(rabbitmq: str) -> str:
    """Fetch the missing servers, and return a PATH with them. May raise StartError."""
    tools = ("curl", "ip", "nft", "nsenter", "psql", "redis-server", "setpriv", "unshare")
    missing = [name for name in tools if not shutil.which(name)]
    accounts = {entry.pw_name for entry in pwd.getpwall()}
    missing += [f"the {name} account" for name in ("postgres", "rabbitmq", "redis") if name not in accounts]
    if missing:
        raise StartError(f"missing: {', '.join(missing)}. Run `apt-get install {PACKAGES}`.")
    erlang = programs.conda(f"rabbitmq-server={rabbitmq}")
    patroni = programs.pypi("patroni-4.1", "patroni[etcd3]==4.1.*", "psycopg[binary]")
    python, _, others = os.environ["PATH"].partition(":")
    folders = [python, erlang.parent / "lib/rabbitmq/sbin", erlang, programs.conda("etcd"), patroni, others]
    return ":".join(map(str, folders))


def wait_for(subject: str, check: Callable[[], object]) -> None:
    end = time.monotonic() + TIMEOUT
    error = None
    while time.monotonic() < end:
        try:
            if check():
                return
        except ERRORS as exc:
            error = exc
        time.sleep(0.5)
    raise TimeoutError(f"waited {TIMEOUT} s for {subject}: {error}")


class Cluster:
    """The victim of a fault is always the first machine, because all URLs begin with it."""

    def __init__(self, folder: Path, logs: Path, rabbitmq: str) -> None:
        self.rabbitmq = rabbitmq
        self.machines = [Machine(number, folder, logs, install(rabbitmq)) for number in network.MACHINES]
        self.victim, *self.survivors = self.machines
        passwords = network.shell("sh deploy/machines/passwords.sh")
        self.variables = dict(line.split("=") for line in passwords.split()) | {"NETWORK": network.NETWORK}
        for machine in self.machines:
            self.variables |= {f"NAME_{machine.number}": machine.name, f"ADDRESS_{machine.number}": machine.address}

    def set_up(self) -> None:
        hosts = "".join(f"{machine.address} {machine.name}\n" for machine in self.machines)
        for machine in self.machines:
            machine.power_on()
            machine.write("/etc/hosts", f"127.0.0.1 localhost\n{hosts}")
            machine.write("/etc/punctual/machines.env", _env_file(self.variables))
            machine.shell("sh deploy/machines/configure.sh")
        for machine in self.machines:
            machine.start_stores()
        self.wait_for_stores(self.victim)
        users = f"PUNCTUAL_EXTERNAL_TARGETS='{APP_TARGETS}' sh deploy/permissions/rabbitmq.sh"
        with ThreadPoolExecutor() as pool:
            scripts = ["sh deploy/machines/migrate.sh", f"set -a; . /etc/punctual/machines.env; {users}"]
            list(pool.map(self.victim.shell, scripts))
        self.sql("CREATE DATABASE migrated TEMPLATE punctual")
        self.sql("CREATE TABLE probe ()")

    def wait_for_stores(self, machine: Machine) -> None:
        for each in self.machines:  # first, because RabbitMQ's command line costs much CPU time
            wait_for(f"RabbitMQ on {each.name}", lambda each=each: self._accepts_channels(each))
        wait_for("the stores", lambda: machine.shell("sh deploy/machines/check.sh"))

    def wait_for_punctual(self) -> None:
        nodes = "SELECT FROM nodes WHERE kind IN ('beat', 'worker') AND seen_at > now() - interval '3 s'"
        wait_for("beats and workers", lambda: len(self.sql(nodes, "punctual")) == 2 * len(self.machines))
        for machine in self.machines:
            url = f"http://{machine.address}:8000/readyz"
            wait_for(url, lambda url=url: httpx.get(url, verify=False).raise_for_status())

    def reset(self, settings: dict[str, str]) -> None:
        """Empty the stores, so that no incident or cooldown of an earlier trial remains."""
        self.sql("DROP DATABASE punctual WITH (FORCE)")
        self.sql("CREATE DATABASE punctual TEMPLATE migrated")
        self.victim.shell(". deploy/machines/variables.sh; on_primary -d punctual -f deploy/permissions/postgresql.sql")
        self.redis(self.victim).flushall()
        with self.broker(self.victim) as connection:
            arguments = {"x-queue-type": "quorum"}
            connection.channel().queue_declare(PROBE_QUEUE, durable=True, auto_delete=False, arguments=arguments)
            for queue in (PROBE_QUEUE, jobs.APP_QUEUE, "default", "default.async", "punctual", "punctual.deferred"):
                with suppress(amqp.NotFound):
                    connection.channel().queue_purge(queue)
            channel = connection.channel()
            for level in range(DELAY_QUEUES):
                channel.queue_delete(f"celery_delayed_{level}")
        for machine in self.machines:
            machine.write("/etc/punctual/settings.env", _env_file(settings))

    def move_primary(self, *, to_victim: bool) -> None:
        def has_moved() -> bool:
            [(primary,)] = self.sql("SELECT host(inet_server_addr())")
            if (primary == self.victim.address) == to_victim:
                return True
            candidate = self.victim if to_victim else self.survivors[0]
            candidate.shell(f"patronictl -c /etc/patroni/config.yml switchover --candidate {candidate.name} --force")
            return False

        wait_for("PostgreSQL's switchover", has_moved)

    def move_redis_to_victim(self) -> None:
        def has_moved() -> bool:
            masters = {self.sentinel(machine).sentinel_master("punctual")["ip"] for machine in self.machines}
            if masters == {self.victim.address}:
                return True
            if len(masters) == 1:
                self.sentinel(self.victim).sentinel_failover("punctual")
            return False

        self.redis(self.victim).config_set("replica-priority", 1)
        wait_for("Redis's failover", has_moved)

    def move_queues_to_victim(self) -> None:
        wait_for("RabbitMQ's leaders", lambda: self.victim.shell(f"rabbitmqctl eval '{LEAD_RABBITMQ}'").strip() == "[]")

    def api(self, machine: Machine) -> httpx.Client:
        headers = {"Authorization": f"Bearer {self.variables['ADMIN_KEY']}"}
        return httpx.Client(base_url=api_url(machine), headers=headers, timeout=15)

    def database_url(self, database: str, *machines: Machine) -> str:
        hosts = ",".join(machine.address for machine in machines or reversed(self.machines))
        options = "target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=5000"
        return f"postgresql://postgres:{self.variables['POSTGRES_PASSWORD']}@{hosts}/{database}?{options}"

    def sql(self, statement: str, database: str = "postgres") -> list[tuple[Any, ...]]:
        with psycopg.connect(self.database_url(database), autocommit=True) as connection:
            cursor = connection.execute(statement)
            return [] if cursor.description is None else cursor.fetchall()

    def broker_url(self, *machines: Machine) -> str:
        return ";".join(f"amqp://admin:{self.variables['RABBITMQ_PASSWORD']}@{each.address}//" for each in machines)

    @contextmanager
    def broker(self, machine: Machine) -> Iterator[amqp.Connection]:
        options = {"connect_timeout": 2, "read_timeout": 5, "write_timeout": 2, "confirm_publish": True}
        connection = amqp.Connection(machine.address, "admin", self.variables["RABBITMQ_PASSWORD"], **options)
        try:
            connection.connect()
            yield connection
        finally:
            connection.collect()  # `close` would wait for a silent server

    def sentinel(self, machine: Machine) -> "redis.Redis":
        return _redis(machine, 26379, "sentinel", self.variables["REDIS_FAILOVER_PASSWORD"])

    def redis(self, machine: Machine) -> "redis.Redis":
        return _redis(machine, 6379, "punctual", self.variables["REDIS_PASSWORD"])

    def _accepts_channels(self, machine: Machine) -> bool:
        with self.broker(machine) as connection:
            return connection.channel().is_open


@contextmanager
def running(logs: Path, rabbitmq: str) -> Iterator[Cluster]:
    """Run the stores of three new machines, with Punctual's tables and users."""
    with tempfile.TemporaryDirectory(prefix="punctual-machines-") as folder:
        cluster = Cluster(Path(folder), logs, rabbitmq)
        try:
            cluster.set_up()
            yield cluster
        finally:
            for machine in cluster.machines:
                machine.power_off()


def api_url(machine: Machine) -> str:
    return f"http://{machine.address}:8000/api/v1"


def _redis(machine: Machine, port: int, user: str, password: str) -> redis.Redis:
    options = {"socket_timeout": 1, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
    return redis.Redis(machine.address, port, username=user, password=password, decode_responses=True, **options)


def _env_file(variables: dict[str, str]) -> str:
    return "".join(f"{name}='{value}'\n" for name, value in variables.items())
