"""One short hit of each fault of the drill, with the same code and the same checker.

The tests of the promise end each part of the system. The other faults and the upgrades belong to the campaign.

The machine of CI may be slow. So only half as many runs are due, and limits in seconds are three times as high.
No slot may be lost, executed twice, early or without a schedule, and no process may end, as in the full drill.
"""

import os
import random
from dataclasses import replace

import psycopg
import pytest
from support.stores import GIVEN, need

from app.db.schema import FOLDER, revision
from drill import (
    injections,
    previous_release,
    report,
    runner,
    scenarios,
    servers,
    shard_faults,
    shortage_faults,
    stack,
    start_faults,
    worker_faults,
)
from drill.faults import Bound, Fault

PLAN = runner.Plan(full=False, lead=3, quiet=2, between=2.5, most=99, per_second=10, promise=30)
ROWS = {fault.name: fault for fault in (*scenarios.SINGLE_FAULTS, *scenarios.UPGRADES)}
WHILE_BUSY = (*worker_faults.AMID_COMMANDS, *worker_faults.AROUND_BURSTS)


def has_a_broker():
    return servers.has_rabbitmq() or (GIVEN["BROKER_URL"] or "").startswith("amqp")


@pytest.fixture(scope="module")
def a_broker():
    need("RabbitMQ: install rabbitmq-server, or set TEST_BROKERS to an amqp:// address", there=has_a_broker())


@pytest.fixture(scope="module")
def attack(a_broker):
    """Return a function that runs a fault on the stack that all tests share, and returns the result."""
    with stack.running() as running:
        yield lambda fault: run_fault(running, fault)


@pytest.fixture(scope="module", params=["rabbitmq", "redis"])
def attack_with_app(request):
    """The same on each broker, and with a connected app."""
    if request.param == "rabbitmq":
        request.getfixturevalue("a_broker")
    with stack.running(has_app=True, stores=stack.redis_as_broker if request.param == "redis" else None) as running:
        yield lambda fault: run_fault(running, fault)


def relax(bound):
    slower = {name: 3 * value for name in ("worst", "max_after_repair") if (value := getattr(bound, name)) is not None}
    return replace(bound, **slower)


def run_fault(running, fault):
    fault = replace(fault, bound=relax(fault.bound))
    seed = random.randrange(1000)
    print(f"\nseed {seed}")
    result = runner.run_fault(running, fault, PLAN, random.Random(seed), print)
    print(report.line(result), result.answers, sep="\n")
    assert result.broken == []
    assert result.verdict.slots > PLAN.per_second
    assert len(result.hits_done) == len(fault.variants)
    return result


def some(name, *places):
    """Return a fault with only some of its variants."""
    return replace(ROWS[name], variants=tuple(ROWS[name].variants[place] for place in places))


@pytest.mark.promise
def test_beats_are_killed_paused_and_stopped(attack):
    rows = [ROWS["leader killed"], some("leader paused", 1), ROWS["all beats but one gone"]]
    attack(scenarios.combine_faults("beats", rows))


@pytest.mark.campaign
def test_all_beats_are_stopped(attack):
    attack(ROWS["all beats gone"])


@pytest.mark.promise
def test_a_beat_fails_between_any_two_steps(attack):
    rows = [some("beat fails at fired", 0), some("beat fails at published", 1), some("beat fails at confirmed", 0)]
    attack(scenarios.combine_faults("beat fails", rows))


@pytest.mark.promise
def test_a_worker_fails_between_any_two_steps(attack):
    rows = [some("worker fails at claimed", 0), some("worker fails at called", 1), some("worker fails at recorded", 0)]
    attack(scenarios.combine_faults("worker fails", rows))


def with_purpose(fault):
    is_death = fault.name in {"commands: worker killed", "burst: worker killed during"}
    return pytest.param(fault, id=fault.name, marks=pytest.mark.promise if is_death else pytest.mark.campaign)


@pytest.mark.parametrize("fault", [with_purpose(each) for each in WHILE_BUSY])
@pytest.mark.timeout(600)  # a burst is registered 90 s ahead
def test_a_part_fails_while_workers_are_busy(attack, fault):
    attack(fault)


@pytest.mark.promise
def test_redis_is_emptied_stopped_and_restarted_empty(attack):
    rows = [ROWS["Redis emptied"], ROWS["Redis gone"], ROWS["Redis gone, and back empty"]]
    assert attack(scenarios.combine_faults("Redis", rows)).answers.keys() == {"200"}


@pytest.mark.promise
def test_rabbitmq_is_stopped(attack):
    need("a RabbitMQ that can be stopped: install rabbitmq-server", there=servers.has_rabbitmq())
    assert attack(ROWS["RabbitMQ gone"]).answers.keys() == {"200"}


@pytest.mark.promise
def test_postgresql_is_stopped(attack):
    assert attack(ROWS["PostgreSQL gone"]).answers.keys() == {"200", "503"}


@pytest.mark.campaign
def test_a_queue_with_a_backlog_is_purged_or_deleted(attack_with_app, monkeypatch):
    # A third of the usual backlog, so that a shared machine can execute it within the limit after the repair.
    monkeypatch.setattr(injections, "BACKLOG", 300)
    attack_with_app(scenarios.combine_faults("queue", [ROWS["queue purged"], ROWS["queue deleted"]]))


@pytest.mark.campaign
@pytest.mark.parametrize("fault", start_faults.FAULTS, ids=lambda fault: fault.name)
def test_an_event_between_sending_and_start_is_harmless(attack_with_app, fault):
    attack_with_app(fault)


@pytest.mark.campaign
@pytest.mark.parametrize("fault", shortage_faults.FAULTS, ids=lambda fault: fault.name)
def test_a_shortage_loses_no_run(a_broker, fault):
    need("root, for a control group or a file system", there=os.geteuid() == 0 or not fault.needs_root)
    with stack.running(stores=fault.stores) as running:
        run_fault(running, fault)


@pytest.mark.campaign
@pytest.mark.parametrize("store", stack.STORES)
def test_all_connections_to_a_server_fail(attack, store):
    variants = tuple(scenarios.every_link(store, mode) for mode in ("cut", "silent"))
    # Without PostgreSQL or the only RabbitMQ no run can start. An outage of Redis delays nothing.
    bound = Bound(max_after_repair=10, worst=8 if store == "Redis" else None, restarts=False)
    result = attack(Fault(name=f"{store} out of reach", variants=variants, bound=bound, hits=1))
    assert ("503" in result.answers) == (store == "PostgreSQL")


@pytest.mark.campaign
def test_a_single_connection_is_cut_or_silent(attack):
    # Beat to PostgreSQL: cut. Worker to RabbitMQ: silent. Web to PostgreSQL: silent, to Redis: cut.
    rows = [
        some("link of beat cut or silent", 0),
        some("link of worker cut or silent", 5),
        some("link of web cut or silent", 1, 2),
    ]
    attack(scenarios.combine_faults("links", rows))


@pytest.mark.campaign
def test_a_connection_of_one_beat_is_cut_or_silent(attack):
    attack(ROWS["link of one beat cut or silent"])


@pytest.mark.campaign
def test_every_process_is_replaced_without_a_failed_request(attack):
    attack(ROWS["every process replaced"])


@pytest.mark.campaign
def test_the_previous_release_is_replaced_by_this_one_without_a_failed_request(a_broker):
    need("git, and the history of this repository", there=previous_release.is_there())
    with stack.running(previous=True, has_app=True) as running:
        before = schema(running)
        run_fault(running, ROWS["upgrade from the previous release"])
        assert before <= schema(running) == max(path.stem for path in (FOLDER / "schemas").iterdir())
        old = [name for name, process in running.processes.items() if process.supervised.program.cwd != stack.ROOT]
        assert old == ["app.1"]
        assert f"connected by {running.folder}" in running.processes["app.1"].log.read_text()
        assert all("succeeded" in app.log.read_text() for app in running.of("app"))


def schema(running):
    """Return the number of the newest migration."""
    address = running.record_url.replace("postgresql+psycopg:", "postgresql:", 1)
    with psycopg.connect(address) as connection:
        return revision(connection.execute)


@pytest.mark.campaign
def test_two_faults_at_once(attack):
    attack(scenarios.pairs(random.randrange(1000), count=1, own_rabbitmq=servers.has_rabbitmq()))


@pytest.mark.campaign
def test_each_server_fails_over_to_a_replica():
    need("RabbitMQ: install rabbitmq-server", there=servers.has_rabbitmq())
    with stack.running(replicated=True) as running:
        run_fault(running, ROWS["Redis failing over"])
        run_fault(running, ROWS["RabbitMQ losing a node"])
        run_fault(running, ROWS["PostgreSQL failing over"])


@pytest.fixture(scope="module")
def attack_shards(a_broker):
    with stack.running(has_app=True, stores=shard_faults.stores) as running:
        yield lambda fault: run_fault(running, fault)


@pytest.mark.campaign
@pytest.mark.parametrize("fault", shard_faults.FAULTS, ids=lambda fault: fault.name)
def test_a_fault_of_one_shard_loses_no_run_and_spares_the_other(attack_shards, fault):
    first = fault.variants[0]
    if first.dead_shard is None:
        attack_shards(fault)
        return
    # longer than this plan's promise, so that a run that waits for the dead shard is late
    result = attack_shards(replace(fault, variants=(replace(first, short_hold=PLAN.promise + 5),)))
    assert result.verdict.faults[0].spared_slots > PLAN.per_second
    assert "503" in result.answers
