"""A run that has nothing to do is no failure, starts no work, and leaves its pipeline up to date."""

import pytest
from support.chains import after
from support.routes import browser  # noqa: F401 - a fixture
from support.waits import HOUR, MANUAL, act, at, cron, daily, grid, job, outcome, page, retry, states, wait, with_waits

import punctual
from app.broker.celery_app import celery_app

thorough, slow = pytest.mark.thorough, pytest.mark.slow
on_shards = pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=slow)])


@pytest.fixture
def system(system):
    with with_waits(system):
        yield system


NOTHING = "nothing_to_do"


def test_a_skip_causes_no_retry_incident_or_downstream_run(system, browser):
    system.idle.add("poll")
    poll = job(system, "poll", daily(system, 1, every=5), retry={"max_attempts": 3})
    others = [job(system, on, after("poll", on)) for on in ("succeeded", "failed", "ended")]
    system.run_for(18)
    runs = system.runs(poll)
    assert {(run["state"], run["reason"], run["result"], run["attempt"], run["error"]) for run in runs} == {
        ("skipped", NOTHING, "nothing new", 1, None)
    }
    assert [each["outcome"] for each in system.attempts(runs[0])] == [NOTHING]
    assert not any(system.runs(task) for task in others)
    assert not system.get("/incidents")["items"]
    assert "<b>Nothing to do.</b> nothing new" in page(browser, f"/runs/{runs[0]['id']}")
    for path in ("/tasks", f"/tasks/{poll['id']}"):
        assert "skipping" not in page(browser, path).lower()


@thorough
def test_a_skip_shows_that_its_task_works(system):
    poll = job(system, "poll", MANUAL, pause_after_failures=2)
    for is_broken in (True, False, True, False):
        system.broken, system.idle = {"poll"} if is_broken else set(), {"poll"}
        act(system, poll, "run")
        system.run_for(3)
        assert system.get(f"/tasks/{poll['id']}")["state"] == "active"
    system.advance(HOUR)  # an incident that was opened again closes later
    system.run_until(lambda: all(each["closed_at"] for each in system.get("/incidents")["items"]))


@thorough
def test_backfills_and_bulk_retries_leave_a_skip_alone_but_a_retry_runs_it_again(system):
    system.idle.add("poll")
    poll = job(system, "poll", cron("0 13 * * *"))
    at(system, 0, 13)
    system.idle.clear()
    assert act(system, poll, "backfill", since=system.clock.at(-7200), until=system.clock.at(0))["runs"] == 0
    assert system.post("/runs/bulk/retry", task_id=poll["id"])["runs"] == 0
    [run] = system.runs(poll)
    retry(system, run, seconds=0)
    assert system.post(f"/runs/{run['id']}/cancel")["reason"] == NOTHING
    system.broken.add("poll")
    retry(system, run)
    assert system.runs(poll)[0]["result"] is None
    assert [each["outcome"] for each in system.attempts(run)] == [NOTHING, "failed"]


@thorough
def test_an_interval_counts_from_the_end_of_a_skip(system):
    system.idle.add("poll")
    system.worker.durations["waits.flaky"] = 5
    poll = job(system, "poll", daily(system, 0, every=10) | {"from_end": True})
    system.run_for(28)
    assert states(system, poll) == [NOTHING] * 2


@thorough
def test_celery_neither_retries_a_skip_nor_reports_it_as_a_failure(system):
    failures = []
    options = {"autoretry_for": (Exception,), "on_failure": lambda *call: failures.append(call)}

    @celery_app.task(name="skips.careful", shared=False, lazy=False, **options)
    def careful():
        raise punctual.Skip("quiet day")

    try:
        system.add_worker(targets=[careful])
        [run] = system.ended(system.create(target="skips.careful"))
    finally:
        celery_app.tasks.pop("skips.careful")
    assert (run["reason"], run["result"], run["attempt"], failures) == (NOTHING, "quiet day", 1, [])


def pipeline(system, start="load"):
    return {
        "poll": job(system, "poll", cron("0 2 * * *"), shard=0),
        "clean": job(system, "clean", after("poll"), shard=1),
        "load": job(system, "load", after("clean"), shard=0),
        "ready": wait(system, "load", name="ready", schedule=after(start), shard=1),
        "report": job(system, "report", after("ready"), shard=0),
    }


@pytest.mark.parametrize(
    ("shard_count", "idle", "start"),
    [(1, "poll", "load"), (1, "clean", "poll"), (1, "load", "load"), pytest.param(2, "poll", "load", marks=slow)],
)
def test_a_skip_starts_the_wait_of_its_chain_which_finds_the_chain_up_to_date(system, browser, idle, start):
    tasks = pipeline(system, start)
    system.idle.add(idle)
    at(system, 1, 2)
    assert states(system, tasks["report"]) == ["succeeded"]
    assert system.runs(tasks["ready"])[0]["result"]["runs"][0]["id"] == system.runs(tasks[idle])[0]["id"]
    assert len(system.runs(tasks["load"])) == (idle == "load")
    assert grid(browser, tasks["report"])["load"][0].endswith("nothing to do")


@thorough
@pytest.mark.parametrize("failing", ["clean", "load"])
def test_a_skip_does_not_hide_that_the_last_result_was_never_processed(system, failing):
    tasks = pipeline(system)
    system.broken.add(failing)
    at(system, 1, 2)
    system.broken, system.idle = set(), {"poll"}
    at(system, 2, 2)
    assert outcome(system, tasks["ready"]).endswith("is failed).")
    retry(system, system.runs(tasks[failing])[0], seconds=20)
    assert states(system, tasks["ready"]) == ["succeeded"] * 2


@thorough
def test_an_old_run_with_nothing_left_to_do_needs_the_later_result_to_be_processed(system):
    tasks = pipeline(system)
    for day, broken in ((1, "poll"), (2, "load")):
        system.broken = {broken}
        at(system, day, 2, seconds=4)
    system.idle.add("poll")
    retry(system, system.runs(tasks["poll"])[0])
    assert (states(system, tasks["ready"]), system.runs(tasks["report"])) == (["failed"], [])


@thorough
def test_a_slow_poll_with_nothing_to_do_counts_for_the_slot_that_it_overlaps(system):
    system.idle.add("poll")
    system.worker.durations["waits.flaky"] = 14
    job(system, "poll", daily(system, 0, every=10))
    job(system, "load", after("poll"))
    assert outcome(system, wait(system, "load", schedule=daily(system, 12), timeout=15), within=30) == "succeeded"


@thorough
def test_a_skip_does_not_pass_a_paused_task(system):
    tasks = pipeline(system)
    check = wait(system, "load", schedule=cron("0 2 * * *"))
    act(system, tasks["clean"], "pause")
    system.idle.add("poll")
    at(system, 1, 2)
    assert (states(system, tasks["ready"]), states(system, check)) == ([], ["failed"])


@thorough
def test_a_bulk_retry_can_leave_out_a_run_whose_repeat_had_nothing_to_do(system):
    system.broken, system.idle = {"poll"}, {"fixed"}
    poll = job(system, "poll", daily(system, 0))
    retry(system, system.ended(poll)[0], seconds=2, kwargs={"name": "fixed"})
    assert system.post("/runs/bulk/retry", task_id=poll["id"], skip_repeated=True)["runs"] == 0


@thorough
def test_a_skip_passes_no_wait_and_no_task_that_follows_failures(system):
    system.idle.add("poll")
    job(system, "poll", cron("0 2 * * *"))
    job(system, "never", MANUAL)
    job(system, "alarm", after("poll", "failed"))
    wait(system, "never", name="first", schedule=after("poll"))
    started = [wait(system, "poll", schedule=after(name)) for name in ("first", "alarm")]
    checks = [wait(system, name, schedule=cron("0 2 * * *")) for name in ("first", "alarm")]
    at(system, 1, 2)
    assert [states(system, task) for task in (*started, *checks)] == [[], [], ["failed"], ["failed"]]
