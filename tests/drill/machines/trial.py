"""One trial: a new Punctual on the three machines, a load with long jobs on each machine, and one fault."""

import itertools
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psutil

from drill import checker, jobs, recorder, runner
from drill.app_client import AppClient
from drill.faults import Bound
from drill.machines import network, probes
from drill.machines.cluster import APP_TARGETS, Cluster, api_url, wait_for
from drill.machines.figures import Observations
from drill.machines.machine import Machine
from drill.workload import Workload

PER_SECOND = 3
"""The workload rounds its intervals up and adds chains, which gives five to six runs a second."""

WARM_UP = 15
"""Seconds after which a job has its longest lease."""

QUIET = 10
"""Seconds of load after all servers and processes are back."""

JOB_SECONDS = 900
"""Longer than a trial. The recorder ends the long jobs."""

MAX_JOBS = 30
"""Long jobs after which the drill stops trying to get one onto each machine."""

ROUND_TRIP = """
import socket, statistics, timeit
print(statistics.median(timeit.repeat(lambda: socket.create_connection(("m2", 6379)).close(), number=1, repeat=21)))
"""


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """A row of the table. The victim always leads Redis and RabbitMQ."""

    name: str
    event: str
    inject: Callable[["Trial"], None]
    hold: float
    """Seconds from the fault to its repair."""
    trials: int = 2
    has_primary: bool = False
    """Whether the victim has PostgreSQL's primary."""
    counts_from: str | None = None
    """The store from whose failover the bound counts. For RabbitMQ, this applies only to the connected app."""
    max_api_p95: float | None = None
    rabbitmq: str = "4.2"
    has_app: bool = False
    latency: float = 0.0
    """Seconds that are added to each round trip between two machines."""

    @property
    def bound(self) -> Bound:
        # `figures.interrupted` judges the interruptions, because the checker does not know the machines
        return Bound(worst=None if self.counts_from else runner.MAX_LATENESS, interruptions=True)


class Trial:
    """Collects the records that `results.judge` reads."""

    def __init__(self, cluster: Cluster, scenario: Scenario, logs: Path, log: runner.Print) -> None:
        self.cluster = cluster
        self.scenario = scenario
        self.logs = logs
        self.log = log
        self.seen = Observations()
        self.result = runner.Result(fault=scenario.name, bound=scenario.bound)
        self._long_jobs = itertools.cycle(
            [_long(jobs.function("drill.wait")), _long(jobs.command), _long(jobs.request)]
        )

    def run(self) -> None:
        with ExitStack() as exit_stack:
            self._start(exit_stack)
            self._start_load(exit_stack)
            self.log(self.scenario.event)
            psutil.cpu_percent()
            self.began_at = datetime.now(UTC)
            self.scenario.inject(self)
            self.repaired_at = datetime.now(UTC)
            self.cpu, self.load = psutil.cpu_percent(), psutil.getloadavg()[0]
            self._finish()

    def start_processes(self, machine: Machine) -> None:
        machine.start_punctual(self.logs)
        if self.scenario.has_app:
            all_nodes = self.cluster.broker_url(*self.cluster.machines)
            machine.start_app(all_nodes, self.cluster.broker_url(machine), self.logs)

    def start_long_jobs(self, machines: Sequence[Machine]) -> None:
        """Add long jobs until each of the machines executes one."""
        for _ in range(MAX_JOBS):
            now = datetime.now(UTC)
            busy = {start.source for start in self.recorder.starts() if start.seconds and start.end >= now}
            if all(machine.address in busy for machine in machines):
                return
            [name] = self.workload.register_jobs(next(self._long_jobs), 1, now, JOB_SECONDS)
            wait_for("a long job", lambda name=name: any(start.task == name for start in self.recorder.starts()))
        raise RuntimeError(f"a machine got none of {MAX_JOBS} long jobs")

    def _start(self, exit_stack: ExitStack) -> None:
        cluster = self.cluster
        settings = {
            "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
            "PUNCTUAL_NOTIFY_WEBHOOK": exit_stack.enter_context(probes.webhook(self.seen)),
            "PUNCTUAL_SHELL": "on",
            "PUNCTUAL_TASK_MODULES": "drill.targets",
        }
        if self.scenario.has_app:
            settings["PUNCTUAL_EXTERNAL_TARGETS"] = APP_TARGETS
        cluster.move_redis_to_victim()
        cluster.move_primary(to_victim=self.scenario.has_primary)
        cluster.reset(settings)
        if self.scenario.latency:
            exit_stack.enter_context(network.delayed(self.scenario.latency))
        running = recorder.running(self.logs / "starts.jsonl", host=network.address(network.ROUTER))
        self.recorder = exit_stack.enter_context(running)
        for machine in cluster.machines:
            exit_stack.callback(machine.kill_punctual)
            self.start_processes(machine)
        cluster.wait_for_punctual()
        target = "shop.call" if self.scenario.has_app else "drill.call"
        with cluster.api(cluster.survivors[0]) as api:
            wait_for(target, lambda: target in api.get("/targets").text)
        for log in self.logs.glob("*-app.log"):
            wait_for(log.stem, lambda log=log: " ready." in log.read_text())

    def _start_load(self, exit_stack: ExitStack) -> None:
        cluster, survivor = self.cluster, self.cluster.survivors[0]
        app = None
        if self.scenario.has_app:
            app = exit_stack.enter_context(closing(AppClient(cluster.broker_url(survivor))))
        key = cluster.variables["ADMIN_KEY"]
        self.workload = Workload(
            api_url(survivor), key, self.recorder.url, per_second=PER_SECOND, batched=True, app=app
        )
        exit_stack.callback(self.workload.api.close)
        exit_stack.callback(self.workload.stop)
        self.start_long_jobs(cluster.machines)
        warm_at = time.monotonic() + WARM_UP
        self.workload.start_chains()
        self.workload.start()
        exit_stack.enter_context(probes.Probes(cluster, self.workload.api, self.seen))
        cluster.wait_for_stores(cluster.victim)
        cluster.move_queues_to_victim()
        self.round_trip = float(cluster.victim.shell(f"python -c '{ROUND_TRIP}'"))
        time.sleep(max(3, warm_at - time.monotonic()))

    def _finish(self) -> None:
        self.log("waiting until all three machines work")
        try:
            self.cluster.wait_for_stores(self.cluster.victim)
            self.cluster.wait_for_punctual()
        except TimeoutError as exc:  # the runs so far can still be judged
            self.result.broken.append(f"TimeoutError: {exc}")
        time.sleep(QUIET)
        self.ended_at = datetime.now(UTC)
        self.result.hits_done.append(
            checker.Fault(
                name=self.scenario.name, began_at=self.began_at, repaired_at=self.ended_at, blocks_claims=True
            )
        )
        for machine in self.cluster.machines:
            self.result.broken += [f"{name} on {machine.name} ended" for name in machine.ended()]
        self.is_cluster_usable = not self.result.broken
        urls = [self.cluster.database_url("punctual")]
        self.until = runner.collect(self.result, self.workload, self.recorder, urls, runner.MAX_LATENESS)


def _long(job: jobs.Job) -> jobs.Job:
    """Raise the timeouts of a job above the length of a trial."""

    def fields(name: str, url: str) -> dict[str, Any]:
        call = job(name, url) | {"timeout": JOB_SECONDS}
        if job is not jobs.command:
            call["kwargs"]["timeout"] = JOB_SECONDS
        return call

    return fields
