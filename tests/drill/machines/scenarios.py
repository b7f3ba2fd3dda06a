"""The faults of whole machines and whole stores. All are silent: nothing refuses or closes a connection."""

import signal
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

from drill.machines.cluster import ERRORS, api_url
from drill.machines.machine import Machine
from drill.machines.trial import Scenario, Trial

COUNT_INTERVAL = 5
"""Seconds between two counts of the lost machine's connections."""

SHORT_DRAIN = 3


def power_loss(trial: Trial) -> None:
    victim = trial.cluster.victim
    victim.power_off()
    trial.seen.cut_off = victim.address
    _hold(trial)
    _boot(trial, victim)


def partition(trial: Trial) -> None:
    """Cut the victim off from the other machines. It still reaches the recorder."""
    victim = trial.cluster.victim
    trial.seen.cut_off = victim.address
    for machine in trial.cluster.survivors:
        victim.drop(f"ip saddr {machine.address}")
        machine.drop(f"ip saddr {victim.address}")
    _hold(trial)
    for machine in trial.cluster.machines:
        machine.stop_dropping()


def silence(ports: str, trial: Trial) -> None:
    for machine in trial.cluster.machines:
        machine.drop(f"tcp dport {{ {ports} }}")
        machine.drop(f"tcp sport {{ {ports} }}")
    _hold(trial)
    for machine in trial.cluster.machines:
        machine.stop_dropping()


def rolling_reboot(trial: Trial) -> None:
    """Follow the guide. Only the first drain outlasts the grace period of a plain stop, to save time."""
    cluster = trial.cluster
    for machine in cluster.machines:
        others = [each for each in cluster.machines if each is not machine]
        cluster.wait_for_stores(machine)
        cluster.wait_for_punctual()
        trial.workload.use_api(api_url(others[0]))
        trial.start_long_jobs(cluster.machines)
        trial.log(f"draining {machine.name}")
        machine.send_signal("worker", signal.SIGUSR2)
        time.sleep(trial.scenario.hold if machine is cluster.victim else SHORT_DRAIN)
        trial.recorder.answer_waiting()
        machine.wait("worker")
        trial.start_long_jobs(others)
        machine.stop("web", "beat")
        trial.log(f"rebooting {machine.name}")
        machine.shell("sh deploy/machines/switch-over.sh")
        machine.stop("patroni", "rabbitmq", "redis", "sentinel")
        machine.stop("etcd")
        machine.power_off()
        _boot(trial, machine)


def _boot(trial: Trial, machine: Machine) -> None:
    machine.power_on()
    machine.start_stores()
    trial.start_processes(machine)


def _hold(trial: Trial) -> None:
    """Let the fault last, and then record the operator's view."""
    seen = trial.seen
    end = time.monotonic() + trial.scenario.hold
    query = f"SELECT FROM pg_stat_activity WHERE usename ~ '^punctual' AND client_addr = '{seen.cut_off}'"
    while (remaining := end - time.monotonic()) > 0:
        time.sleep(min(COUNT_INTERVAL, remaining))
        if seen.cut_off:
            with suppress(*ERRORS):
                seen.connections.append((datetime.now(UTC), len(trial.cluster.sql(query))))
    for path in ("/cluster", "/incidents"):
        with suppress(*ERRORS):
            seen.pages[path] = trial.workload.api.get(path).text


POWER = "the machine that leads Redis and RabbitMQ loses power"
PRIMARIES = "the machine that leads PostgreSQL, Redis and RabbitMQ"

# This order needs few switchovers.
SCENARIOS = (
    Scenario(name="power", event=POWER, inject=power_loss, hold=60),
    Scenario(
        name="power-app",
        event=f"{POWER}, with a connected app",
        inject=power_loss,
        hold=60,
        trials=1,
        has_app=True,
        counts_from="RabbitMQ",
    ),
    Scenario(
        name="power-latency",
        event=f"{POWER}, with 2 ms between the machines",
        inject=power_loss,
        hold=60,
        trials=1,
        latency=0.002,
    ),
    Scenario(
        name="silent-rabbitmq",
        event="all of RabbitMQ is silent for two minutes",
        inject=partial(silence, "5672"),
        hold=120,
        max_api_p95=1,
    ),
    Scenario(
        name="silent-redis",
        event="all of Redis is silent for two minutes",
        inject=partial(silence, "6379, 26379"),
        hold=120,
        max_api_p95=1,
    ),
    Scenario(name="reboot", event="each machine is rebooted in turn", inject=rolling_reboot, hold=30, has_primary=True),
    Scenario(
        name="primaries-power",
        event=f"{PRIMARIES} loses power",
        inject=power_loss,
        hold=70,
        has_primary=True,
        counts_from="PostgreSQL",
    ),
    Scenario(
        name="primaries-partition",
        event=f"{PRIMARIES} is cut off",
        inject=partition,
        hold=70,
        has_primary=True,
        counts_from="PostgreSQL",
    ),
    # the other nodes evict the dead one after about 70 s
    Scenario(name="power-3.10", event=f"{POWER}, on RabbitMQ 3.10", inject=power_loss, hold=85, rabbitmq="3.10"),
)
