"""`notify.slow_after`: a run that takes too long opens a `late` incident, and continues."""

import pytest
from sqlalchemy import text
from support.callers import signed_in
from support.migrations import convert_old_rows

from app import db
from beat.chores import work

MANUAL = {"type": "manual"}
NOTE = "A run takes longer than notify.slow_after."


@pytest.fixture
def system_settings(box):
    return {
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    }


def create(system, seconds=3000, slow_after=4, **fields):
    """Create a task whose runs take these seconds."""
    defaults = {"name": "sync", "target": "debug.echo", "timeout": 3600, "notify": {"slow_after": slow_after}}
    task = system.create(**defaults | fields)
    for worker in system.workers:
        worker.durations[task["target"]] = seconds
    return task


def start(system, task):
    system.post(f"/tasks/{task['id']}/run")
    return system.run_until(lambda: [run for run in system.runs(task) if run["state"] == "running"])


def end_runs(system):
    for worker in system.workers:
        worker.durations.clear()
        for busy in worker.busy:
            busy.until = 0


def late(system):
    return [each for each in system.get("/incidents", open=1)["items"] if each["kind"] == "late"]


def subjects(box):
    return [mail["Subject"].removeprefix("[Punctual] ") for _, mail in box.mails]


def health(system, task):
    return system.get(f"/tasks/{task['id']}")["health"]["status"]


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_hanging_run_is_reported_once_until_it_ends(system, box):
    task = create(system, schedule={"type": "interval", "every": 2, "anchor": system.clock.at(1)}, shard=1)
    system.run_for(4)
    assert health(system, task) == "healthy"
    system.run_for(4)
    assert health(system, task) == "late"
    system.run_for(12, step=2)
    hanging, *skipped = system.runs(task)
    assert (hanging["state"], {run["state"] for run in skipped}) == ("running", {"skipped"})
    assert [(each["run_id"], each["note"], each["occurrences"]) for each in late(system)] == [(hanging["id"], NOTE, 1)]
    end_runs(system)
    system.run_until(lambda: len(box.mails) == 2, within=20, step=2)
    assert subjects(box) == ["sync is slow", "sync is no longer slow"]
    assert "A run takes longer than 0:00:" in box.mails[0][1].get_content()
    assert health(system, task) == "healthy"


@pytest.mark.thorough
def test_without_a_run_the_chore_does_not_run(system):
    create(system, schedule=MANUAL)
    system.run_for(6, step=2)
    assert work.find_chores().isdisjoint({"slow_runs", "due_reports"})


@pytest.mark.slow
def test_a_manual_run_counts_despite_a_pause_and_an_outage(system):
    task = create(system, schedule=MANUAL)
    start(system, task)
    system.post(f"/tasks/{task['id']}/pause")
    ended = create(system, 6, name="ended", target="debug.fail", notify={"on": [], "slow_after": 4})
    system.run_until(lambda: len(system.worker.busy) == 2)
    system.beat.stop()
    system.ended(ended)
    system.beat.start()
    assert [each["task_name"] for each in system.run_until(lambda: late(system))] == ["sync"]


@pytest.mark.thorough
def test_an_edit_applies_to_open_runs(system, app, make_key):
    """The key is restricted, which changes nothing."""
    editor = signed_in(app, make_key("editor", labels={"team": "b"})["key"])
    task = create(system, slow_after=None, labels={"team": "b"})
    system.run_for(6, step=2)
    for slow_after, is_slow in ((5, True), (3000, False), (2, True)):
        assert editor.patch(f"/api/v1/tasks/{task['id']}", json={"notify": {"slow_after": slow_after}}).json["id"]
        system.run_for(4, step=2)
        assert len(editor.get("/api/v1/incidents?open=1").json["items"]) == is_slow


@pytest.mark.thorough
def test_the_time_counts_from_the_first_attempt(system):
    create(system, 1, target="debug.fail", retry={"max_attempts": 2, "backoff": 600, "jitter": False})
    assert system.run_until(lambda: late(system))[0]["note"] == NOTE


@pytest.mark.thorough
@pytest.mark.parametrize(("is_bulk", "is_old"), [(False, False), (True, False), (False, True)])
def test_the_time_counts_again_from_a_manual_retry(system, is_bulk, is_old):
    task = create(system, 1, 6, target="debug.fail")
    [run] = system.ended(task)
    system.advance(600)
    system.worker.durations["debug.fail"] = 3000
    if is_bulk:
        system.post("/runs/bulk/retry", task_id=task["id"])
    else:
        system.post(f"/runs/{run['id']}/retry")
    with db.transaction() as session:
        assert session.scalar(text("SELECT count(retried_at) FROM runs")) == 1
        if is_old:  # as 0.8.0 has stored it
            session.execute(text("UPDATE runs SET retried_at = NULL"))
    if is_old:
        convert_old_rows()
    system.run_until(lambda: system.worker.busy)
    system.run_for(5)
    assert late(system) == []
    system.run_until(lambda: late(system), within=5)


@pytest.mark.slow
def test_a_backfilled_run_counts_until_it_ends(system):
    task = create(system, schedule={"type": "interval", "every": 3600, "anchor": system.clock.at(-60)})
    system.post(f"/tasks/{task['id']}/backfill", since=system.clock.at(-120), until=system.clock.at(0))
    system.run_until(lambda: late(system))
    end_runs(system)
    system.run_until(lambda: not late(system))


@pytest.mark.slow
def test_a_run_of_a_connected_app_counts(system):
    system.add_app()
    task = create(system, target="shop.note", args=["text", 10])
    system.run_until(lambda: late(system))
    system.ended(task)
    system.run_until(lambda: not late(system))


@pytest.mark.slow
def test_contacts_who_know_of_a_late_run_are_notified_of_a_slow_one(system, box):
    system.worker.is_silent = True
    create(system, schedule={"type": "interval", "every": 3600, "anchor": system.clock.at(1)})
    system.run_until(lambda: late(system), within=90, step=3)
    system.worker.is_silent = False
    system.worker.durations["debug.echo"] = 3000
    system.patch(f"/tasks/{late(system)[0]['task_id']}", notify={"slow_after": 15})
    system.run_until(lambda: len(box.mails) == 2, within=60, step=3)
    assert subjects(box) == ["sync is late", "sync is slow"]
    assert len(system.get("/incidents")["items"]) == 1


@pytest.mark.slow
def test_runs_that_wait_for_the_slow_one_do_not_hide_it(system, box):
    create(system, schedule={"type": "interval", "every": 5, "anchor": system.clock.at(1)}, overlap="queue")
    system.run_until(lambda: late(system) and late(system)[0]["occurrences"] > 1, within=120, step=3)
    assert (late(system)[0]["note"], subjects(box)) == (NOTE, ["sync is slow"])


@pytest.mark.slow
def test_a_dismissed_incident_reopens_only_for_another_run(system):
    task = create(system, schedule=MANUAL, overlap="allow")
    start(system, task)
    [incident] = system.run_until(lambda: late(system))
    system.post(f"/incidents/{incident['id']}/dismiss")
    system.run_for(6, step=2)
    assert late(system) == []
    start(system, task)
    system.run_until(lambda: late(system))


@pytest.mark.slow
def test_reminders_follow_while_the_run_is_slow(system, box):
    create(system, notify={"slow_after": 2, "remind_after": 6})
    system.run_until(lambda: len(box.mails) == 2, within=40, step=2)
    assert subjects(box) == ["sync is slow", "Reminder: sync is still slow"]
