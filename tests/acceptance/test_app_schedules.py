"""`celery beat -S punctual.celery:Scheduler` with real beats, and an app that edits its schedule."""

import itertools
import signal
import time
from urllib.parse import urlsplit

import psutil
import pytest
import redis
from comparison import schedule_edits
from support import agenda as agendas
from support import loopback
from support.stack import parse
from support.stores import BROKER, GIVEN, poll

pytestmark = pytest.mark.processes

EFFECT_TIME = 5
"""Seconds in which an edit must take effect."""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("packages")
    agendas.install(folder, loopback.with_package_index())
    return folder


@pytest.fixture(scope="module")
def stack(make_stack):
    stack = make_stack(BROKER)
    stack.env["PUNCTUAL_EXTERNAL_TARGETS"] = "agenda.*@*"
    stack.start_all(beats=1)
    yield stack
    stack.stop_all()


@pytest.fixture(scope="module")
def make_agenda(stack, packages, tmp_path_factory):
    """Return a function that creates an installation of the app. One worker executes the calls of all."""
    folder = tmp_path_factory.mktemp("agenda")
    env = {
        "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}",
        "PUNCTUAL_KEY": stack.env["PUNCTUAL_ADMIN_KEY"],
        "AGENDA_BROKER": stack.env["BROKER_URL"],
        "AGENDA_REDIS": urlsplit(GIVEN["REDIS_URL"])._replace(path="/9").geturl(),
    }
    with redis.Redis.from_url(env["AGENDA_REDIS"]) as client:
        client.flushdb()
    worker = agendas.Agenda("worker", "none", folder, packages, env)
    worker.start_worker()
    try:
        poll(lambda: "agenda.note" in stack.api.get("/targets").text, within=60, every=0.5)
        yield lambda name, store: agendas.Agenda(name, store, folder, packages, env)
    finally:
        worker.close()


@pytest.fixture
def agenda_with(make_agenda, stack):
    made = []

    def make(name, store):
        made.append(make_agenda(name, store))
        return made[-1]

    yield make
    for agenda in made:
        agenda.close()
        print(agenda.log()[-3000:])
    for state in ("active", "paused"):
        stack.api.post("/tasks/bulk/delete", json={"state": state}).raise_for_status()


def tasks_of(stack, agenda):
    tasks = stack.api.get("/tasks", params={"label": f"owner:{agenda.name}-beat", "limit": 200}).json()["items"]
    return {task["name"]: task for task in tasks if task["target"] != "celery.backend_cleanup"}


def wait_for_calls(agenda, case, count=1, since=0):
    poll(lambda: len(agenda.calls(case, since)) >= count, within=20, every=0.2)
    return agenda.calls(case, since)


@pytest.mark.parametrize("store", ["django", "redbeat"])
def test_edits_have_the_same_effect_as_with_the_apps_own_beat(stack, agenda_with, store):
    sides = stock, moved = agenda_with(f"stock-{store}", store), agenda_with(f"moved-{store}", store)
    began = time.time()
    for side in sides:
        schedule_edits.prepare(side)
    moved.edit("create", "edited by SQL", every=2)
    stock.start("beat")
    follower = moved.follow()
    # django-celery-beat loads and saves whole rows after its first call and after each edit, which can undo an edit.
    # So the edits follow its second call, and it sees them all at once.
    wait_for_calls(stock, "deleted", count=2)
    wait_for_calls(moved, "deleted")
    with stock.transaction():
        schedule_edits.edit(stock)
    schedule_edits.edit(moved)
    moved.edit("change_silently", "edited by SQL", text="new")
    since = time.time() + EFFECT_TIME

    # the app's own beat has no deadline, and its second call of the new entry shows that it has read all edits
    stock_since = wait_for_calls(stock, "created", count=2)[1]["at"]
    expected = poll(lambda: schedule_edits.observe(stock, max(since, stock_since)), within=20, every=0.2)
    assert {case: {text for text, _ in calls} for case, calls in expected.items()} == {
        case: row.texts for case, row in schedule_edits.ROWS.items()
    }
    assert poll(lambda: schedule_edits.observe(moved, since), within=20, every=0.2) == expected
    for side in sides:
        schedule_edits.check_rhythm(side, began, since)
        assert len(wait_for_calls(side, "one-time")) == 1
    by_sql = poll(lambda: [call for call in moved.calls("edited by SQL") if call["slot"] >= since], every=0.2)
    assert {call["text"] for call in by_sql} == {"new"}
    if store == "django":  # its own beat disables the row only at its next check
        poll(lambda: not moved.edit("show", "one-time")["enabled"])
    poll(lambda: moved.edit("show", "unchanged")["count"] >= 4)

    # the way back, with a one-time entry that runs while no process can write that back
    moved.edit("create", "last", after=4)
    poll(lambda: "last" in tasks_of(stack, moved), every=0.1)
    follower.terminate()
    follower.wait(30)
    wait_for_calls(moved, "last")
    if store == "django":  # disabling the one-time row must not make its beat send this one twice
        moved.edit("create", "overdue", every=3600, last_run_at="2020-01-01T00:00:00Z")
    moved.start("beat")
    poll(lambda: [call["slot"] for call in moved.calls("unchanged")].count(None) >= 2, within=20, every=0.2)

    assert "active" not in {task["state"] for task in tasks_of(stack, moved).values()}
    assert len(moved.calls("last")) == len(moved.calls("one-time")) == 1
    if store == "django":
        assert len(wait_for_calls(moved, "overdue")) == 1
    calls = moved.calls("unchanged")
    last_slot = max(call["slot"] or 0 for call in calls)
    assert min(call["at"] for call in calls if call["slot"] is None) >= last_slot + schedule_edits.EVERY


def test_punctual_keeps_the_time_only_while_no_ordinary_beat_runs(stack, agenda_with):
    agenda = agenda_with("overlap", "redbeat")
    agenda.edit("create", "report", every=1)
    old_beat = agenda.start("beat")
    wait_for_calls(agenda, "report")

    agenda.follow()
    poll(lambda: "standing by until the app's own scheduler" in agenda.log(), within=20, every=0.2)
    wait_for_calls(agenda, "report", count=2, since=time.time())
    assert not tasks_of(stack, agenda)

    old_beat.terminate()
    old_beat.wait(30)
    poll(lambda: any(call["slot"] for call in agenda.calls("report")), within=20, every=0.2)


def test_no_slot_is_lost_or_doubled_while_one_of_two_processes_freezes_or_dies(stack, agenda_with):
    agenda = agenda_with("pair", "subclass")
    agenda.edit("create", "steady", every=1)
    agenda.edit("create", "edited", every=1)
    first = agenda.follow()
    wait_for_calls(agenda, "steady")
    second = agenda.follow()
    poll(lambda: "standing by" in agenda.log(), within=20, every=0.2)

    def edit_and_wait(text):
        agenda.edit("change", "edited", description=text)
        agenda.edit("create", text, after=0)
        poll(lambda: tasks_of(stack, agenda)["edited"]["description"] == text, within=30, every=0.2)
        wait_for_calls(agenda, text)

    agenda.edit("change", "edited", description="seen by the first")
    with agenda.transaction():  # a process that froze with SQLite's lock would block all others
        first.send_signal(signal.SIGSTOP)
        poll(lambda: psutil.Process(first.pid).status() == psutil.STATUS_STOPPED)
    edit_and_wait("while frozen")
    first.send_signal(signal.SIGCONT)
    edit_and_wait("after the thaw")
    second.kill()
    edit_and_wait("after the kill")

    agenda.edit("create", "hourly", every=3600)
    poll(lambda: "hourly" in tasks_of(stack, agenda), every=0.2)
    agenda.edit("change_interval_silently", 3600, 7200)
    poll(lambda: tasks_of(stack, agenda)["hourly"]["schedule"]["every"] == 7200, every=0.2)

    assert (agenda.folder / "alive").exists()
    for case in ("while frozen", "after the thaw", "after the kill"):
        assert [call["text"] for call in agenda.calls(case)] == [f"row {case}"]
    end = time.time()
    for case in ("steady", "edited"):
        task = tasks_of(stack, agenda)[case]
        wait_for_calls(agenda, case, since=end)
        slots = [call["slot"] for call in agenda.calls(case)]
        assert len(slots) == len(set(slots))
        runs = stack.api.get(f"/tasks/{task['id']}/runs", params={"limit": 200}).json()["items"]
        recorded = sorted(parse(run["scheduled_for"]).timestamp() for run in runs)
        assert {later - earlier for earlier, later in itertools.pairwise(recorded)} == {1}
        # the killed process may have claimed a call, whose attempt is repeated only after 30 s
        assert {run["state"] for run in runs} <= {"succeeded", "running", "queued", "pending", "retrying"}
        assert set(slots) <= set(recorded)


def test_entries_with_own_code_run_in_the_beat_and_plain_ones_without_it(stack, agenda_with):
    agenda = agenda_with("code", "file")
    follower = agenda.follow()
    wait_for_calls(agenda, "delayed", count=2)
    assert not agenda.calls("switched")

    (agenda.folder / "switch").touch()
    assert all(call["slot"] for call in wait_for_calls(agenda, "switched", count=2))

    follower.kill()
    # the last request of the killed process may still be on its way, until another process has the lease
    lease = {"process": "test"}
    poll(lambda: stack.api.post("/sources/code-beat/lease", json=lease).json()["holder"] == "test", every=0.5)
    since = time.time()
    wait_for_calls(agenda, "plain", count=2, since=since)
    assert not [call for call in agenda.calls("switched") if call["slot"] > since]


def test_an_unreadable_or_emptied_redis_deletes_no_task(stack, agenda_with):
    agenda = agenda_with("emptied", "redbeat")
    for name in ("first", "second"):
        agenda.edit("create", name, every=3600)
    agenda.follow()
    poll(lambda: len(tasks_of(stack, agenda)) == 2, within=20, every=0.2)

    agenda.edit("damage")
    poll(lambda: "cannot read the schedule, so its tasks stay as they are" in agenda.log(), every=0.2)
    agenda.edit("empty")
    agenda.edit("create", "third", every=1)
    wait_for_calls(agenda, "third", count=2)

    states = {name: task["state"] for name, task in tasks_of(stack, agenda).items()}
    assert states == dict.fromkeys(("first", "second", "third"), "active")


def test_the_start_is_refused_if_the_settings_do_not_name_a_scheduler_with_entries(agenda_with):
    agenda = agenda_with("unnamed", "unnamed")
    agenda.edit("create", "report", every=60)

    assert agenda.follow().wait(60) == 1
    assert "DatabaseScheduler has entries, but the setting `beat_scheduler` does not name it" in agenda.log()
