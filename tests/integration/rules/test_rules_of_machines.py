"""An absent machine opens an incident, and a removed one leaves nothing behind."""

from datetime import timedelta

import pytest
from sqlalchemy import text
from support.system.machines import execute, join

from app import db, machine, settings
from app.monitoring import nodes
from deploy.server.running.reloading import probes


def obstacles(system):
    return [each["message"] for each in system.get("/cluster")["obstacles"]]


@pytest.fixture
def sink(sink, configure):
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on", PUNCTUAL_NOTIFY_WEBHOOK=sink.url)
    return sink


def test_an_absent_machine_is_named_and_notified_once_without_having_a_task(system, sink):
    web2 = join(system)
    web2.is_silent = True
    system.run_until(lambda: sink.posts, within=60, step=3)
    assert "There has been no contact with the machine web2 since" in str(sink.posts)
    assert "machine_absent" in [each["kind"] for each in system.get("/cluster")["obstacles"]]
    assert "Punctual has paused" not in str(obstacles(system))
    web2.is_silent = False
    system.run_until(lambda: "punctual.machine.web2 recovered" in str(sink.posts), within=60, step=3)
    assert len(sink.posts) == 2


@pytest.mark.thorough
def test_a_restart_and_a_machine_that_has_never_connected_open_no_incident(system):
    execute("INSERT INTO machines (name) VALUES ('new')")
    web2 = join(system)
    web2.stop()
    system.run_for(21, step=3)
    web2.is_silent = False
    system.run_for(21, step=3)
    assert system.get("/incidents")["items"] == []


@pytest.mark.thorough
def test_an_outage_of_the_server_is_not_blamed_on_its_machines(system):
    web2 = join(system)
    web2.is_silent = True
    system.beat.stop()
    system.advance(600)
    system.beat.start()
    system.run_for(12, step=3)
    web2.is_silent = False
    system.run_for(30, step=3)
    assert "web2" not in str(system.get("/incidents")["items"])


@pytest.mark.thorough
def test_a_removed_machine_leaves_no_problem_no_incident_and_no_row(system):
    join(system).is_silent = True
    system.run_for(75, step=3)
    assert "Queue web2 has no worker." in obstacles(system)
    execute("UPDATE machines SET is_removed = true")
    system.run_for(9, step=3)
    assert obstacles(system) == []
    assert [each for each in system.get("/incidents")["items"] if not each["closed_at"]] == []
    assert execute("SELECT FROM machines") == execute("SELECT FROM vanished_nodes") == 0


@pytest.mark.thorough
def test_a_queue_that_a_machine_has_left_is_no_problem(system):
    web2 = join(system, queues=("web2", "reports"))
    web2.queues = ("web2",)
    system.run_for(60, step=3)
    assert obstacles(system) == []


@pytest.mark.thorough
def test_the_server_sends_notifications_although_a_machine_reads_the_default_queue(system, sink):
    join(system, queues=("default",))
    system.create(target="debug.fail")
    system.run_until(lambda: sink.posts, within=20)
    with db.transaction() as session:
        senders = session.execute(text("SELECT queue, worker FROM runs WHERE target = 'punctual.webhook'")).all()
    assert senders == [("punctual", system.worker.name)]


@pytest.mark.thorough
def test_a_machine_gets_no_notification_while_the_server_has_no_worker(system, sink):
    system.worker.stop()
    join(system, queues=("default",))
    system.post("/notifications/test")
    system.run_until(lambda: sink.posts, within=60, step=3)
    with db.transaction() as session:
        senders = session.execute(text("SELECT queue, worker FROM runs WHERE target = 'punctual.webhook'")).all()
    assert senders
    assert not [each for each in senders if each.queue == "default" or "web2" in str(each.worker)]


def test_a_start_waits_for_its_own_worker_even_if_a_procfile_names_it(database, monkeypatch):
    execute("INSERT INTO machines (name) VALUES ('web2'), ('web3')")
    for host in ("reports", "web2", "web3"):
        nodes.announce(None, "worker", f"celery-1@{host}", timedelta(0), {"is_starting": False})
    assert probes.ready_workers(settings.load().database_urls) == {"celery-1@reports"}
    monkeypatch.setenv(machine.JOINED_VARIABLE, "web2")
    assert probes.ready_workers(settings.load().database_urls) == {"celery-1@web2"}
