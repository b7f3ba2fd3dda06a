"""Short IDs, the latest run of a task, and completion, with the real API."""

from datetime import timedelta
from uuid import UUID

import pytest
from click.testing import CliRunner
from sqlalchemy import update
from support.past_runs import add, past_run, record

from app import clock, db
from app.enums import RunState
from app.models import Output, Run
from app.shards import layout
from punctual.cli.__main__ import main

KEY = "punctual-test-key-for-every-test-here"
FIRST, SECOND = "abcdef12-1000-4000-8000-000000000000", "abcdef12-2000-4000-8000-000000000000"


@pytest.fixture
def create(ask):
    def create_(name, *words, id_=None):
        with pytest.MonkeyPatch.context() as patch:
            if id_:
                patch.setattr(layout, "uuid4", lambda: UUID(id_))
            return ask("tasks", "create", "--name", name, "--target", "debug.echo", "--every", "1h", *words)["id"]

    return create_


def add_run_with_output(task, slot, state):
    record(task, [slot], state)
    with db.transaction() as session:
        session.execute(update(Run).where(Run.scheduled_for == slot).values(started_at=slot))
        session.execute(update(Output).values(content="\x1e0 stdout\x1fx\n"))


def test_every_command_accepts_the_short_id_of_a_task(ask, create):
    id_ = create("a")
    short = id_[:8]
    for words in (["show"], ["change", "--priority", "1"], ["skip"], ["unskip"], ["pause"], ["resume"]):
        assert ask("tasks", *words, short)["id"] == id_
    run = ask("tasks", "run", short.upper())
    assert ask("tasks", "backfill", short, "--since", "1s", "--dry-run")["runs"] <= 1
    assert ask("incidents", "--task", short) == []
    assert ask("runs", "retry", "--task", short, "--dry-run")["runs"] == 0
    assert {entry["subject_id"] for entry in ask("audit", "list", "--subject-id", short)} == {id_}
    follower = ask("tasks", "create", "--target", "debug.echo", "--after", short)
    assert follower["schedule"]["task"] in {"a", id_}
    ask("tasks", "delete", follower["id"][:13])
    assert ask("tasks", "delete", short)["id"] == id_
    assert [each["id"] for each in ask("runs", "list", "--task", short)] == [run["id"]]


def test_every_command_accepts_the_short_id_of_a_run(ask, create):
    task = create("a")
    waiting = ask("tasks", "run", task)["id"]
    assert ask("runs", "show", waiting[:8])["id"] == waiting
    assert ask("runs", "cancel", waiting[:8])["state"] == "cancelled"
    add_run_with_output(task, clock.now() - timedelta(hours=1), "failed")
    [failed] = ask("runs", "list", "--state", "failed")
    assert ask("runs", "output", failed["id"][:8], "--attempt", "1") == ["x"]
    assert ask("runs", "retry", failed["id"][:8])["id"] == failed["id"]


def test_an_ambiguous_id_changes_nothing_even_if_the_other_task_is_deleted(punctual, ask, create):
    create("first", id_=FIRST)
    create("second", id_=SECOND)
    error = punctual("tasks", "delete", "abcdef12", code=1).stderr
    assert f"{FIRST} (task 'first', active); {SECOND} (task 'second', active)" in error
    assert ask("tasks", "delete", "abcdef12-1")["name"] == "first"
    assert "several IDs" in punctual("tasks", "delete", "abcdef12", code=1).stderr
    assert [task["name"] for task in ask("tasks", "list")] == ["second"]


def test_a_name_wins_over_a_short_id_and_fewer_than_eight_digits_are_only_a_name(punctual, ask, create):
    create("first", id_=FIRST)
    named = create("abcdef12")
    assert "There is no task 'abcdef1'." in punctual("tasks", "delete", "abcdef1", code=1).stderr
    assert ask("tasks", "pause", "abcdef12")["id"] == named
    assert ask("tasks", "run", "abcdef12")["task_id"] == named


def test_a_restricted_key_finds_only_its_own_tasks_and_runs(punctual, ask, create):
    create("mine", "--label", "team:a", id_=FIRST)
    create("hidden", id_=SECOND)
    run = ask("tasks", "run", "hidden")["id"]
    key = ask("keys", "create", "--name", "a", "--role", "viewer", "--label", "team:a")["key"]
    assert ask("tasks", "show", "abcdef12", PUNCTUAL_KEY=key)["name"] == "mine"
    error = punctual("runs", "show", run[:8], code=1, PUNCTUAL_KEY=key).stderr
    assert error == f"punctual: There is no run or task '{run[:8]}'.\n"


@pytest.mark.parametrize("prefix", ["", "abcdef1", "abcdef1g", "abcdef12%0A", "abcdef12-12345", f"{FIRST}0"])
def test_the_api_rejects_a_text_that_is_not_the_start_of_an_id(client, prefix):
    assert client.get(f"/api/v1/ids?prefix={prefix}").status_code == 422


def test_the_output_of_a_task_is_that_of_its_latest_started_run(punctual, ask, create):
    task, now = create("a"), clock.now()
    assert "No recent run of the task 'a' has started" in punctual("runs", "output", "a", code=1).stderr
    add_run_with_output(task, now - timedelta(hours=2), "succeeded")
    add([past_run(now - timedelta(hours=3), late=timedelta(0), task_id=UUID(task))])
    add([past_run(now - timedelta(hours=1), RunState.SKIPPED, task_id=UUID(task))])
    for name in ("a", task, task[:8]):
        assert punctual("runs", "output", name, "--attempt", "1").stdout == "x\n"
    assert "There is no run or task 'b'." in punctual("runs", "output", "b", code=1).stderr


def test_the_id_of_a_run_selects_that_run_even_if_its_task_has_the_same_id(punctual, create):
    task, now = create("a"), clock.now()
    add([past_run(now - timedelta(hours=3), late=timedelta(0), id=UUID(task), task_id=UUID(task))])
    add_run_with_output(task, now - timedelta(hours=2), "succeeded")
    assert punctual("runs", "output", task, "--attempt", "1").stdout == ""


def test_an_unknown_target_points_to_the_command_that_lists_them(punctual):
    assert "`punctual targets` or" in punctual("tasks", "create", "--target", "no.such", "--now", code=1).stderr


def test_an_unknown_limit_points_to_the_command_that_lists_them(punctual):
    refused = punctual("tasks", "create", "--target", "debug.echo", "--now", "--limit", "crm", code=1)
    assert "`punctual limits list` or" in refused.stderr


def test_a_taken_name_is_reported_once(punctual, create):
    create("a")
    result = punctual("tasks", "create", "--name", "a", "--target", "debug.echo", "--now", code=1)
    assert result.stderr == "punctual: name: Another task has this name. Choose a different one.\n"


def complete(url, line):
    env = {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "PUNCTUAL_KEY_FILE": None, "_PUNCTUAL_COMPLETE": "bash_complete"}
    env |= {"COMP_WORDS": f"punctual {line}", "COMP_CWORD": str(line.count(" ") + 1)}
    result = CliRunner().invoke(main, env=env, prog_name="punctual")
    assert (result.exit_code, result.stderr) == (0, "")
    return [each.removeprefix("plain,") for each in result.stdout.splitlines() if each]


def test_the_shell_completes_tasks_and_targets_as_quoted_words(url, create, monkeypatch):
    monkeypatch.setattr("punctual.cli.completion.TIMEOUT", 60)
    for name in ("report", "re (a; b)", "more", "re $(date)", "re `date`", "re';date;'", 're";date;"', "re!!"):
        create(name)
    for line in ("tasks run re", "runs output re", "runs list --task re", "tasks create --after re"):
        assert complete(url, line) == ["'re (a; b)'", "report"]
    assert complete(url, "tasks create --target debug.e") == ["debug.echo"]


def test_completion_is_silent_without_a_server():
    assert complete("http://127.0.0.1:1", "tasks run re") == []
    assert complete("http://127.0.0.1:1", "tasks ru") == ["run"]
