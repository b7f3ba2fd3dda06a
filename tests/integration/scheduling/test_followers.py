"""Runs of tasks with the schedule `after`."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import func, select, update
from support import executor
from support.chains import TASKS, after, claimed, fail, fire_followers, runs_of, start, succeed
from support.firing import compute_rollups
from support.run_rows import do, put

from app import clock, db
from app.arguments import placeholders
from app.dispatch import followers, outbox
from app.messages import RunReference
from app.models import DueFollower, Run, Task
from app.runs import expiry
from beat.chores import work
from beat.chores.repairs import Repairs
from workers.attempt import run_context


@pytest.fixture
def extract(register):
    return register(name="extract", schedule={"type": "cron", "expression": "30 0 * * *", "timezone": "Asia/Tokyo"})


@pytest.fixture
def load(register, extract):
    return register(name="load", schedule=after("extract"))


def current_run(message):
    return run_context._to_current_run(RunReference.decode(message.reference.encode()))


def test_a_follower_takes_the_slot_zone_and_result_of_its_predecessor(client, extract, load, postbox):
    reference = start(client, extract)
    assert work.find_repairs() == set()
    succeed(reference, {"rows": 3})
    assert work.find_repairs() == {"due_followers"}
    Repairs(postbox).fire_followers()
    [message] = postbox.sent
    run = current_run(message)
    assert (message.reference.slot, run.task_name, str(run.scheduled_for.tzinfo)) == (
        reference.slot,
        "load",
        "Asia/Tokyo",
    )
    assert (run.caused_by.id, run.caused_by.task_name, run.caused_by.result) == (
        str(reference.run),
        "extract",
        {"rows": 3},
    )
    shown = client.get(f"/api/v1/runs/{message.id}").json
    assert (shown["caused_by"], shown["state"], shown["trigger"]) == (str(reference.run), "queued", "schedule")
    assert client.get(f"{TASKS}/{load['id']}").json["state"] == "active"
    assert work.find_repairs() == set()


@pytest.mark.parametrize(
    ("ending", "expected"),
    [
        ("success", {"succeeded", "ended"}),
        ("failure", {"failed", "ended"}),
        ("loss", {"failed", "ended"}),
        ("cancellation", set()),
    ],
)
def test_each_ending_starts_the_followers_that_wait_for_it(client, register, ending, expected):
    first = register(name="first", retry={"max_lost": 0})
    for on in ("succeeded", "failed", "ended"):
        register(name=on, schedule=after("first", on))
    reference = start(client, first)
    if ending == "success":
        succeed(reference)
    elif ending == "loss":
        do(executor.pass_time, timedelta(hours=1))
        assert do(executor.rescue) == (0, 1)
    else:
        if ending == "cancellation":
            client.post(f"/api/v1/runs/{reference.run}/cancel")
        fail(reference)
    assert {message.reference.task_name for message in fire_followers()} == expected


def test_a_failed_attempt_with_a_retry_left_starts_nothing(client, register):
    first = register(name="first", retry={"max_attempts": 2})
    register(schedule=after("first", "ended"))
    assert fail(start(client, first)) == "retrying"
    assert fire_followers() == []


def test_a_run_that_fails_and_then_succeeds_starts_each_follower_once(client, register, extract, load):
    register(name="alarm", schedule=after("extract", "failed"))
    tidy = register(name="tidy", schedule=after("extract", "ended"), overlap="cancel")
    reference = start(client, extract)
    fail(reference)
    assert client.post(f"/api/v1/runs/{reference.run}/retry").status_code < 300  # before a beat has seen the failure
    causes = {each.reference.task_name: current_run(each).caused_by for each in fire_followers()}
    assert causes.keys() == {"alarm", "tidy"}
    assert (causes["alarm"].state, causes["alarm"].error) == ("failed", {"type": "RuntimeError", "message": "no"})
    do(outbox.reserve_retries)
    succeed(claimed(runs_of(extract)[0]))
    assert [each.reference.task_name for each in fire_followers()] == ["load"]
    assert [run.state for run in runs_of(tidy)] == ["pending"]


def test_beats_that_work_at_once_fire_each_follower_once(client, register, extract):
    for _ in range(20):
        register(schedule=after("extract"))
    succeed(start(client, extract))
    with ThreadPoolExecutor(4) as beats:
        batches = list(beats.map(lambda _: fire_followers(), range(4)))
    sent = [message.id for batch in batches for message in batch] + [message.id for message in fire_followers()]
    assert len(sent) == len(set(sent)) == 20


def test_a_beat_that_dies_before_its_commit_loses_no_follower(client, extract, load):
    succeed(start(client, extract))
    with db.transaction() as session, db.rolled_back(session):
        assert followers.record_due(session, db.now(session)).slots == 1
    assert len(fire_followers()) == 1


def test_lateness_and_the_deadline_count_from_the_end_of_the_predecessor(client, register, extract):
    load = register(schedule=after("extract"), expires=600)
    client.post(f"{TASKS}/{extract['id']}/run")
    with db.transaction() as session:  # a run of two hours
        session.execute(
            update(Run).values(
                scheduled_for=Run.scheduled_for - timedelta(hours=2), started_at=Run.scheduled_for - timedelta(hours=2)
            )
        )
    succeed(claimed(runs_of(extract)[0]))
    [message] = fire_followers()
    assert do(expiry.end_expired, has_read_reports=True) == 0
    assert executor.claim(message.reference, "worker")
    [cause], [run] = runs_of(extract), runs_of(load)
    assert run.expires_at == cause.finished_at + timedelta(seconds=600)
    delay = (run.started_at - cause.finished_at) / timedelta(milliseconds=1)
    assert client.get(f"/api/v1/runs/{run.id}").json["lateness_ms"] == pytest.approx(delay, abs=0.1)
    compute_rollups()
    stats = client.get("/api/v1/stats", query_string={"since": (cause.scheduled_for - timedelta(hours=1)).isoformat()})
    assert stats.json["lateness"]["max_ms"] == pytest.approx(delay, abs=1)


def test_a_backfill_follows_the_chain(client, register, extract, load):
    report = register(schedule=after("load"))
    now = clock.now()
    period = {"since": (now - timedelta(days=3)).isoformat(), "until": now.isoformat()}
    assert client.post(f"{TASKS}/{extract['id']}/backfill", json=period).json == {"runs": 3}
    for task in (extract, load):
        for run in runs_of(task):
            succeed(claimed(run))
        assert len(fire_followers()) == 3
    expected = [(run.scheduled_for, "backfill", run.id) for run in runs_of(load)]
    assert [(run.scheduled_for, run.trigger, run.caused_by) for run in runs_of(report)] == expected


def test_a_new_follower_is_backfilled_with_the_past_results(client, register, extract):
    since = clock.now() - timedelta(hours=1)
    succeed(start(client, extract), 1)
    fail(start(client, extract))
    load = register(schedule=after("extract"))
    assert fire_followers() == []
    period = {"since": since.isoformat(), "until": (since + timedelta(days=1)).isoformat()}
    assert client.post(f"{TASKS}/{load['id']}/backfill", json=period).json == {"runs": 1}
    [run] = runs_of(load)
    assert (run.caused_by, run.handover["result"]) == (runs_of(extract)[0].id, 1)
    assert client.post(f"{TASKS}/{load['id']}/backfill", json=period).json == {"runs": 0}


@pytest.mark.parametrize(("overlap", "second"), [("skip", ("skipped", None)), ("queue", ("pending", "run"))])
def test_a_follower_keeps_its_overlap_policy(client, register, extract, overlap, second):
    load = register(schedule=after("extract"), overlap=overlap, catchup={"policy": "latest"})
    succeed(start(client, extract))
    fire_followers()
    claimed(runs_of(load)[0])
    succeed(start(client, extract))
    fire_followers()
    assert [(run.state, run.waits_for) for run in runs_of(load)] == [("running", None), second]


def test_slots_that_are_fired_together_run_one_after_the_other(client, extract, load):
    for _ in range(2):
        succeed(start(client, extract))
    assert len(fire_followers()) == 1
    assert [run.waits_for for run in runs_of(load)] == [None, "run"]


def test_a_follower_waits_for_its_limit_and_completes_at_max_runs(client, register, extract):
    put("crm", concurrency=1)
    load = register(schedule=after("extract"), limit="crm", max_runs=1)
    for _ in range(2):
        succeed(start(client, extract))
        assert fire_followers() == []
    assert [run.waits_for for run in runs_of(load)] == ["limit"]
    assert client.get(f"{TASKS}/{load['id']}").json["state"] == "completed"


@pytest.mark.parametrize(("since", "states"), [("now", ["skipped", "skipped"]), ("last", ["pending", "pending"])])
def test_a_paused_follower_records_skipped_runs(client, extract, load, since, states):
    client.post(f"{TASKS}/{load['id']}/pause")
    for _ in range(2):
        succeed(start(client, extract))
    assert fire_followers() == []
    assert [run.reason for run in runs_of(load)] == ["paused", "paused"]
    assert client.post(f"{TASKS}/{load['id']}/resume", json={"from": since}).json["state"] == "active"
    assert [run.state for run in runs_of(load)] == states


def test_a_follower_that_is_deleted_while_it_is_due_gets_no_run(client, extract, load):
    succeed(start(client, extract))
    client.delete(f"{TASKS}/{load['id']}")
    assert (fire_followers(), runs_of(load)) == ([], [])
    assert do(lambda session: session.scalar(select(func.count()).select_from(DueFollower))) == 0


def test_a_follower_can_skip_the_slot_that_its_predecessor_is_executing(client, extract, load):
    reference = start(client, extract)
    assert len(client.post(f"{TASKS}/{load['id']}/skip").json["skips"]) == 1
    succeed(reference)
    assert fire_followers() == []
    assert [(run.state, run.reason) for run in runs_of(load)] == [("skipped", "by_user")]
    assert client.get(f"{TASKS}/{load['id']}").json["skips"] == []


def test_a_result_that_is_nested_too_deeply_is_truncated_and_blocks_no_follower(client, register, extract, load):
    reference = start(client, extract)
    assert executor.succeed(reference, "[" * 990 + "]" * 990)
    [message] = fire_followers()
    assert current_run(message).caused_by.result["truncated"] is True
    later = register(schedule=after("extract"))
    period = {"since": (reference.slot - timedelta(hours=1)).isoformat(), "until": db.ping().isoformat()}
    assert client.post(f"{TASKS}/{later['id']}/backfill", json=period).json == {"runs": 1}
    assert runs_of(later)[0].handover == runs_of(load)[0].handover


def test_placeholders_insert_parts_of_the_result_as_text(client, extract, load):
    succeed(start(client, extract), {"body": '{"files": ["a b/{{run}}"]}', "rows": 3})
    run = current_run(fire_followers()[0])
    call = {
        "url": "https://example.com/{{caused_by.result.body.files.0}}",
        "json": {"rows": "{{caused_by.result.rows}}", "of": "{{caused_by.task}} {{caused_by.state}}"},
    }
    assert placeholders.fill("http.request", call, run) == {
        "url": "https://example.com/a%20b%2F%7B%7Brun%7D%7D",
        "json": {"rows": "3", "of": "extract succeeded"},
    }
    with pytest.raises(ValueError, match="The result of extract lacks 'lines'"):
        placeholders.fill("shell.run", {"argv": ["load", "{{caused_by.result.lines}}"]}, run)


@pytest.mark.parametrize("argv", [["sh", "-c", "load {{caused_by.result}}"], ["{{caused_by.result}}"]])
def test_a_result_never_becomes_code(argv):
    assert "would be executed" in placeholders.find_errors("shell.run", [], {"argv": argv})["kwargs"]["argv"][0]
    assert placeholders.find_errors("shell.run", [], {"argv": ["load", "{{caused_by.result}}"]}) == {}


def test_the_chain_follows_a_new_time_zone_of_its_first_task(client, register, extract, load):
    register(name="report", schedule=after("load"))
    client.patch(f"{TASKS}/{extract['id']}", json={"schedule": {"type": "cron", "timezone": "Europe/Paris"}})
    zones = select(Task.inherited_timezone).where(Task.predecessor_id.is_not(None))
    assert do(lambda session: session.scalars(zones).all()) == ["Europe/Paris"] * 2
