"""After a long absence, a machine starts one scheduled run of each periodic task, and all other runs."""

import psycopg
import pytest
from support import receivers
from support.chains import after
from support.system import machines
from support.system.machines import execute, join

MINUTELY = {"type": "cron", "expression": "* * * * *"}


def cron_job(system, **fields):
    """Create a task as the import of a crontab does."""
    return system.create(**{"queue": "web2", "schedule": MINUTELY, "overlap": "allow"} | fields)


def wait_minutes(system, minutes):
    """Let the beat fire each minute on time, and then work for long enough to judge an absence."""
    for _ in range(minutes - 1):
        system.advance(60 - system.clock.now().second)
        system.run_for(3, step=3)
    system.advance(60 - system.clock.now().second)
    system.run_for(39, step=3)


def fates(system, task):
    """Return for each run why it was skipped, or else whether it has ended."""
    return [run["reason"] or ("ended" if run["finished_at"] else "waits") for run in system.runs(task)]


def missed_incidents(system):
    return [each for each in system.get("/incidents")["items"] if each["kind"] == "missed" and not each["closed_at"]]


def test_a_machine_that_returns_after_five_minutes_starts_only_the_newest_run(system):
    web2 = join(system)
    task = cron_job(system)
    web2.is_silent = True
    wait_minutes(system, 4)
    assert fates(system, task) == ["waits"] * 4
    wait_minutes(system, 3)
    web2.is_silent = False
    system.run_for(6, step=3)
    assert fates(system, task) == ["missed"] * 6 + ["ended"]
    assert [run["state"] for run in system.runs(task)] == ["skipped"] * 6 + ["succeeded"]


@pytest.mark.slow
def test_the_absence_is_the_one_cause_and_no_task_recovers_before_the_return(system, configure):
    with receivers.sink() as sink:
        configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on", PUNCTUAL_NOTIFY_WEBHOOK=sink.url)
        web2 = join(system)
        cron_job(system)
        cron_job(system, catchup={"policy": "none"})
        web2.is_silent = True
        wait_minutes(system, 6)
        incidents = missed_incidents(system)
        assert [(each["cause"], each["occurrences"]) for each in incidents] == [("Machine web2 was absent", 5)] * 2
        assert "Machine web2 was absent" in str(sink.posts)
        assert "recovered" not in str(sink.posts)
        web2.is_silent = False
        system.run_until(lambda: not missed_incidents(system), within=15, step=3)


@pytest.mark.slow
def test_catchup_all_and_overlap_queue_keep_their_runs_and_skip_keeps_the_newest(system):
    web2 = join(system)
    every_slot = cron_job(system, catchup={"policy": "all"})
    skipping = cron_job(system, overlap="skip")
    queueing = cron_job(system, overlap="queue")
    web2.is_silent = True
    wait_minutes(system, 7)
    assert fates(system, every_slot) == ["waits"] * 7
    assert fates(system, skipping)[-2:] == ["missed", "waits"]
    assert fates(system, queueing) == ["waits"] * 2 + ["overlap"] * 5


@pytest.mark.slow
def test_an_absence_does_not_use_up_max_runs(system):
    web2 = join(system)
    task = cron_job(system, max_runs=3)
    web2.is_silent = True
    wait_minutes(system, 7)
    web2.is_silent = False
    system.run_for(6, step=3)
    assert fates(system, task) == ["ended"] * 3


@pytest.mark.slow
def test_manual_backfilled_and_retried_runs_wait_and_replace_no_scheduled_run(system):
    web2 = join(system)
    retry = {"max_attempts": 2, "backoff": 20, "jitter": False}
    failing = cron_job(system, target="debug.fail")
    retrying = cron_job(system, target="debug.fail", retry=retry)
    task = cron_job(system)
    system.run_for(30, step=3)
    web2.is_silent = True
    system.post(f"/runs/{system.runs(failing)[0]['id']}/retry")
    system.post(f"/tasks/{task['id']}/backfill", since=system.clock.at(-200), until=system.clock.at(-60))
    system.post(f"/tasks/{task['id']}/run")
    wait_minutes(system, 6)
    system.post(f"/tasks/{task['id']}/run")
    system.run_for(6, step=3)
    scheduled = ["missed"] * 5 + ["waits"]
    assert fates(system, failing) == fates(system, retrying) == ["waits", *scheduled]
    assert fates(system, task) == ["waits"] * 3 + ["ended", "waits", *scheduled, "waits"]


@pytest.mark.slow
def test_one_time_and_downstream_runs_wait(system):
    web2 = join(system)
    cron_job(system, name="extract", queue="default")
    downstream = cron_job(system, schedule=after("extract"))
    one_time = cron_job(system, schedule={"type": "once", "at": system.clock.at(27)})
    web2.is_silent = True
    wait_minutes(system, 1)
    system.patch(f"/tasks/{one_time['id']}", schedule={"type": "once", "at": system.clock.at(21)})
    wait_minutes(system, 6)
    assert fates(system, downstream) == ["waits"] * 7
    assert fates(system, one_time) == ["waits"] * 2


@pytest.mark.slow
def test_runs_that_wait_for_a_limit_are_skipped_too(system):
    web2 = join(system)
    system.call("PUT", "/limits/disk", json={"concurrency": 1})
    task = cron_job(system, limit="disk")
    system.run_for(24, step=3)
    web2.is_silent = True
    system.run_for(15, step=3)  # the first run gets its place, and must give it back
    wait_minutes(system, 6)
    web2.is_silent = False
    system.run_for(6, step=3)
    assert fates(system, task) == ["missed"] * 6 + ["ended"]


@pytest.mark.slow
def test_a_machine_that_has_never_connected_counts_for_the_queue_of_its_name(system):
    machines.add("web2")
    task, elsewhere = cron_job(system), cron_job(system, queue="reports")
    wait_minutes(system, 4)
    assert fates(system, task) == ["waits"] * 4
    wait_minutes(system, 2)
    assert fates(system, task) == ["missed"] * 5 + ["waits"]
    assert fates(system, elsewhere) == ["waits"] * 6


@pytest.mark.slow
def test_a_queue_with_two_machines_keeps_its_runs_until_both_were_absent_for_five_minutes(system):
    web2, web3 = join(system, "web2", ("shared",)), join(system, "web3", ("shared",))
    web2.is_silent = True
    wait_minutes(system, 3)
    web3.is_silent = True
    task = cron_job(system, queue="shared")
    wait_minutes(system, 4)
    assert fates(system, task) == ["waits"] * 4
    wait_minutes(system, 2)
    assert fates(system, task) == ["missed"] * 5 + ["waits"]
    assert [each["cause"] for each in missed_incidents(system)] == ["Machines web2, web3 were absent"]


@pytest.mark.slow
def test_an_ordinary_worker_of_the_queue_may_restart_while_the_machine_is_absent(system):
    join(system).is_silent = True
    ordinary = system.add_worker(queues=("web2",))
    wait_minutes(system, 6)
    ordinary.stop()
    task = cron_job(system)
    wait_minutes(system, 3)
    ordinary.is_silent = False
    system.run_for(6, step=3)
    assert fates(system, task) == ["ended"] * 3


@pytest.mark.slow
def test_an_outage_of_the_server_is_no_absence_of_its_machine(system):
    web2 = join(system)
    task = cron_job(system)
    web2.is_silent = True
    wait_minutes(system, 2)
    system.post(f"/tasks/{task['id']}/pause")
    system.beat.stop()
    system.advance(600)
    system.beat.start()
    system.run_for(12, step=3)
    web2.is_silent = False
    system.run_for(30, step=3)
    assert fates(system, task) == ["ended"] * 2


@pytest.mark.slow
def test_the_runs_of_a_removed_machine_wait_like_those_of_any_queue(system):
    join(system).is_silent = True
    task = cron_job(system)
    execute("UPDATE machines SET is_removed = true")
    wait_minutes(system, 7)
    assert fates(system, task) == ["waits"] * 7


@pytest.mark.thorough
def test_a_burst_on_a_server_without_machines_has_no_statement_about_them(system, monkeypatch):
    def record(cursor, query, *args, **options):
        statements.append(query.decode() if isinstance(query, bytes) else str(query))
        return execute_statement(cursor, query, *args, **options)

    system.create_all([{"target": "debug.echo", "schedule": MINUTELY, "overlap": "allow"}] * 50)
    system.run_for(57, step=3)
    statements, execute_statement = [], psycopg.Cursor.execute
    monkeypatch.setattr(psycopg.Cursor, "execute", record)
    system.run_for(9, step=3)
    monkeypatch.setattr(psycopg.Cursor, "execute", execute_statement)
    assert [run["state"] for run in system.runs_of_target("debug.echo")] == ["succeeded"] * 50
    searches = [each for each in statements if " AS machines," in each]  # the search for work has always asked
    assert 0 < len(searches) == len([each for each in statements if "machines" in each])
