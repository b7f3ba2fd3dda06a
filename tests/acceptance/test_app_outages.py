"""Outages and rollbacks of an app's schedule on real processes, also with the clients of earlier releases.

`integration/rules/test_app_outage_table.py` has all failed parts and orders of return.
"""

import itertools
import shutil
import signal
import time

import pytest
from support import old_api
from support.agenda import Agenda
from support.stack import parse
from support.stores import BROKER, poll

pytestmark = [pytest.mark.processes, pytest.mark.slow]

CASES = ("plain", "delayed")
"""Entries for every second. Punctual sends the first, and the app's beat the second."""

MAX_PAUSE = 60


@pytest.fixture(scope="module")
def stack(make_stack):
    stack = make_stack(BROKER)
    stack.env["PUNCTUAL_EXTERNAL_TARGETS"] = "agenda.*@*"
    stack.start_all(beats=1)
    yield stack
    stack.stop_all()


@pytest.fixture
def make_agenda(stack, tmp_path):
    """Return a function that starts a worker of the app. Its client is that of a release, or else the present one."""
    made = []

    def make(name, release=None, **env):
        packages = tmp_path / f"packages{len(made)}"
        packages.mkdir()
        if release:
            shutil.move(old_api.extract(tmp_path / release, release) / "punctual", packages)
        env |= {
            "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}",
            "PUNCTUAL_KEY": stack.env["PUNCTUAL_ADMIN_KEY"],
            "AGENDA_BROKER": stack.env["BROKER_URL"],
            "PYTHONUNBUFFERED": "1",  # for the banner
        }
        made.append(Agenda(name, "file", tmp_path, packages, env))
        made[-1].start_worker()
        poll(lambda: made[-1].log().count(" ready.") == len(made), within=60, every=0.2)
        poll(lambda: "agenda.note" in stack.api.get("/targets").text, within=60, every=0.5)
        return made[-1]

    yield make
    for agenda in made:
        agenda.close()
    print(made[-1].log()[-3000:])
    for state in ("active", "paused"):
        stack.api.post("/tasks/bulk/delete", json={"state": state}).raise_for_status()


def wait_for_sender(agenda, *, is_punctual, within=30):
    """Wait for two further calls of each entry. Only those of Punctual's runs have a slot."""
    since = time.time()

    def has_calls(case):
        slots = [call["slot"] for call in agenda.calls(case, since)]
        if is_punctual:
            return sum(slot > since for slot in slots if slot) > 1
        return slots.count(None) > 1

    poll(lambda: all(map(has_calls, CASES)), within=within, every=0.2)


def check_no_slot_is_doubled(agenda):
    for case in CASES:
        slots = [call["slot"] for call in agenda.calls(case) if call["slot"]]
        assert len(slots) == len(set(slots))


def task_of(stack, name):
    return stack.api.get(f"/tasks/by-name/{name}").json()


def stop(program):
    program.terminate()
    program.wait(30)


def test_the_fallback_sends_the_calls_while_only_the_worker_is_dead(stack, make_agenda):
    agenda = make_agenda("fallback", AGENDA_FALLBACK="true")
    agenda.follow()
    wait_for_sender(agenda, is_punctual=True)

    stack.stop("worker", sig=signal.SIGKILL)
    try:
        wait_for_sender(agenda, is_punctual=False, within=MAX_PAUSE)
    finally:
        stack.start_worker()
    wait_for_sender(agenda, is_punctual=True)

    assert "fallback -> on" in agenda.log()
    check_no_slot_is_doubled(agenda)
    for case in CASES:
        calls = agenda.calls(case)
        assert max(later["at"] - earlier["at"] for earlier, later in itertools.pairwise(calls)) < MAX_PAUSE
        own_times = [call["at"] for call in calls if call["slot"] is None]
        # a call takes some time to arrive, so the last seconds prove nothing
        assert not [call for call in calls if call["slot"] and own_times[0] <= call["slot"] < own_times[-1] - 5]


def test_a_waiting_call_survives_a_restart_of_the_beat_while_the_worker_is_dead(stack, make_agenda):
    agenda = make_agenda("restart")
    due = time.time() + 20
    agenda.env["AGENDA_DUE"] = str(due)
    follower = agenda.follow()
    wait_for_sender(agenda, is_punctual=True)
    # otherwise the process would wait with the request of this entry, and never take the daily one
    stack.api.post(f"/tasks/{task_of(stack, 'delayed')['id']}/pause", json={}).raise_for_status()
    poll(lambda: all(run["finished_at"] for run in stack.runs(task_of(stack, "delayed"))), every=0.2)

    stack.stop("worker", sig=signal.SIGKILL)
    try:
        assert time.time() < due, "the machine is too slow"
        poll(lambda: [run for run in stack.runs(task_of(stack, "daily")) if run["published_at"]], within=30, every=0.2)
        stop(follower)
        agenda.follow()
    finally:
        stack.start_worker()

    assert [run["state"] for run in stack.ended(task_of(stack, "daily"), within=60)] == ["succeeded"]
    assert len(agenda.calls("daily")) == 1


@pytest.mark.parametrize("release", [None, "2bbd09d", "6a7e282"], ids=["present", "0.9.0", "0.6.0"])
def test_a_call_that_comes_due_during_a_rollback_runs_once(stack, make_agenda, release):
    agenda = make_agenda(f"rollback-{release}", release)
    due = time.time() + 20
    agenda.env["AGENDA_DUE"] = str(due)
    follower = agenda.follow()
    wait_for_sender(agenda, is_punctual=True)
    stop(follower)
    assert time.time() < due, "the machine is too slow"
    [run] = poll(lambda: stack.runs(task_of(stack, "daily")), within=30, every=0.2)
    assert parse(run["scheduled_for"]).timestamp() == pytest.approx(due, abs=1)

    agenda.start("beat")
    poll(lambda: agenda.calls("daily"), within=30, every=0.2)
    wait_for_sender(agenda, is_punctual=False)

    assert [call["slot"] for call in agenda.calls("daily")] == [None]
    assert [run["state"] for run in stack.runs(task_of(stack, "daily"))] == ["cancelled"]
    assert task_of(stack, "plain")["state"] == "paused"
    check_no_slot_is_doubled(agenda)


@pytest.mark.parametrize("release", ["6a7e282", "5a832f5"], ids=["0.6.0", "0.5.0"])
def test_an_app_upgrades_its_client_and_keeps_its_tasks(stack, make_agenda, release):
    old = make_agenda(f"upgrade-{release}", release, AGENDA_FALLBACK="true")
    follower = old.follow()
    wait_for_sender(old, is_punctual=True)
    assert "fallback ->" not in old.log(), "this is not the old client"
    ids = [task_of(stack, case)["id"] for case in CASES]
    stop(follower)

    new = make_agenda(old.name, AGENDA_FALLBACK="true")
    new.follow()
    wait_for_sender(new, is_punctual=True)

    assert [task_of(stack, case)["id"] for case in CASES] == ids
    assert task_of(stack, "plain")["labels"] == {"owner": f"{old.name}-beat"}
    check_no_slot_is_doubled(new)
