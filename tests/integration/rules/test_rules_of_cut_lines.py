"""A job continues while its joined machine is cut off, unless another worker can take it or others wait for it."""

import pytest
from support.system import machines
from support.system.machines import execute, join


def start_job(system, worker, seconds=600, age=15, **fields):
    """Start a job on the worker, and let it reach this age."""
    worker.durations["debug.echo"] = seconds
    task = system.create(**{"queue": worker.queues[0], "timeout": 3600} | fields)
    others = [each for each in system.workers if each is not worker and not each.is_silent]
    for other in others:
        other.is_silent = True
    system.settle()
    for other in others:
        other.is_silent = False
    worker.durations.clear()
    system.run_for(age, step=3)
    [run] = system.runs(task)
    assert (run["state"], run["worker"]) == ("running", worker.name)
    return task


def state(system, task):
    [run] = system.runs(task)
    return run["state"], run["attempt"]


def outcomes(system, task, within=10):
    [run] = system.ended(task, within=within)
    return [attempt["outcome"] for attempt in system.attempts(run)]


@pytest.mark.parametrize("age", [15, 0])
def test_a_job_outlasts_a_cut_line_and_starts_once(system, age):
    web2 = join(system)
    task = start_job(system, web2, seconds=90, age=age)
    web2.is_silent = True
    system.run_for(12)
    system.run_for(42, step=3)
    web2.is_silent = False
    assert outcomes(system, task, within=60) == ["succeeded"]
    assert len([job for job in web2.jobs if job.batch.target == "debug.echo"]) == 1


@pytest.mark.slow
def test_a_job_that_has_ended_during_the_outage_is_recorded_afterwards(system):
    web2 = join(system)
    task = start_job(system, web2, seconds=20)
    web2.is_silent = True
    system.run_for(60, step=3)
    assert state(system, task) == ("running", 1)
    web2.is_silent = False
    assert outcomes(system, task) == ["succeeded"]


@pytest.mark.slow
def test_the_heartbeat_may_reconnect_later_than_the_announcement(system):
    web2 = join(system)
    task = start_job(system, web2)
    for outage in (60, 27):  # the second time, the lease expires between the two
        web2.is_silent = True
        system.run_for(outage, step=3)
        for _ in range(7):
            web2.announce()
            system.run_for(1)
        web2.is_silent = False
        system.run_for(15, step=3)
        assert state(system, task) == ("running", 1)


@pytest.mark.slow
def test_a_job_outlasts_a_restart_of_the_beat_and_a_second_outage(system):
    web2 = join(system)
    task = start_job(system, web2)
    for _ in range(2):
        web2.is_silent = True
        system.beat.stop()
        system.beat.start()
        system.run_for(45, step=3)
        web2.announce()
        system.run_for(3)
        web2.is_silent = False
        system.run_for(12, step=3)
    assert state(system, task) == ("running", 1)


@pytest.mark.slow
def test_a_job_is_lost_and_repeated_once_its_machine_has_rebooted(system):
    web2 = join(system)
    task = start_job(system, web2)
    web2.kill()
    system.run_for(90, step=3)
    assert state(system, task) == ("running", 1)
    machines.start_worker(system, "web2", ("web2",))
    assert outcomes(system, task, within=6) == ["lost", "succeeded"]


@pytest.mark.slow
def test_a_job_is_lost_if_its_worker_returns_without_it(system):
    web2 = join(system)
    task = start_job(system, web2)
    web2.kill()
    system.run_for(60, step=3)
    web2.is_silent = False
    assert outcomes(system, task, within=20) == ["lost", "succeeded"]


@pytest.mark.slow
def test_a_job_is_lost_once_its_machine_is_removed(system):
    web2 = join(system)
    task = start_job(system, web2, retry={"max_lost": 0})
    web2.kill()
    system.run_for(60, step=3)
    assert state(system, task) == ("running", 1)
    execute("UPDATE machines SET is_removed = true")
    assert outcomes(system, task, within=3) == ["lost"]


@pytest.mark.slow
@pytest.mark.parametrize("lost_after", [30, 120])
def test_at_its_timeout_a_job_counts_as_lost_and_is_repeated(system, configure, lost_after):
    configure(PUNCTUAL_LOST_AFTER=str(lost_after))
    web2 = join(system)
    task = start_job(system, web2, age=60, timeout=105)
    web2.kill()
    system.run_for(42, step=3)
    assert state(system, task) == ("running", 1)
    system.run_until(lambda: state(system, task)[1] == 2, within=max(12, lost_after - 30), step=3)
    machines.start_worker(system, "web2", ("web2",))
    assert outcomes(system, task) == ["lost", "succeeded"]


@pytest.mark.slow
def test_a_job_whose_timeout_passed_while_the_beat_restarted_counts_as_lost(system):
    web2 = join(system)
    task = start_job(system, web2, timeout=20)
    web2.kill()
    system.beat.close()
    for _ in range(20):  # as another beat would, which has not yet judged the job
        system.advance(3)
        system.beat.contact.check()
    system.beat.start()
    system.run_for(40)
    machines.start_worker(system, "web2", ("web2",))
    assert outcomes(system, task) == ["lost", "succeeded"]


@pytest.mark.thorough
def test_a_stuck_job_of_a_connected_machine_still_times_out(system):
    task = start_job(system, join(system), timeout=20)
    assert outcomes(system, task, within=40) == ["timeout"]


@pytest.mark.thorough
def test_a_job_that_holds_a_limit_is_lost_with_its_lease(system):
    web2 = join(system)
    system.call("PUT", "/limits/disk", json={"concurrency": 1})
    task = start_job(system, web2, limit="disk", retry={"max_lost": 0})
    web2.is_silent = True
    assert outcomes(system, task, within=32) == ["lost"]


@pytest.mark.thorough
def test_a_job_can_be_cancelled_while_its_machine_is_absent(system):
    web2 = join(system)
    task = start_job(system, web2)
    web2.is_silent = True
    system.run_for(60, step=3)
    system.post(f"/runs/{system.runs(task)[0]['id']}/cancel")
    system.ended(task, within=2)
    assert state(system, task) == ("cancelled", 1)


@pytest.mark.thorough
@pytest.mark.parametrize("other_host", ["web3", "test"])
def test_another_worker_of_the_queue_repeats_a_job_without_delay(system, other_host):
    machines.add("web3")
    machines.start_worker(system, other_host, ("web2",))
    web2 = join(system)
    task = start_job(system, web2, age=0)
    web2.is_silent = True
    assert outcomes(system, task, within=5) == ["lost", "succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize("returns", [True, False])
def test_two_machines_that_were_cut_off_together_get_time_to_return_together(system, returns):
    web2, web3 = join(system, "web2", ("shared",)), join(system, "web3", ("shared",))
    task = start_job(system, web2, seconds=70, age=0)
    web2.is_silent = web3.is_silent = True
    system.run_for(45)
    web3.is_silent = False
    system.run_for(6)
    web2.is_silent = not returns
    assert outcomes(system, task, within=25) == (["succeeded"] if returns else ["lost", "succeeded"])


@pytest.mark.thorough
def test_a_job_of_an_ordinary_worker_is_lost_although_an_absent_machine_shares_its_queue(system):
    join(system).is_silent = True
    ordinary = system.add_worker(queues=("web2",))
    task = start_job(system, ordinary, retry={"max_lost": 0})
    ordinary.is_silent = True
    assert outcomes(system, task, within=32) == ["lost"]
