"""An import names the machines and directories of a crontab's commands, and the tasks that change their queue."""

import json

import pytest
from sqlalchemy import text
from support.browsing import add_node

from app import db
from app.models import Target

IMPORT = ("import", "-", "--from", "crontab", "--timezone", "UTC")
LINES = "0 4 * * * find . -delete\n@hourly git pull\n"
SET_HOME = " Set HOME in the crontab to choose the directory."


@pytest.fixture(autouse=True)
def _shell(database):
    with db.transaction() as session:
        known = {"queue": "default", "signature": "()", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", **known))


def add_worker(name, queue="default", **details):
    add_node("worker", name, **{"queues": [queue], "processes": 2, "directory": "/srv/app"} | details)


def notes(result):
    return [line.removeprefix("note: ") for line in result.stderr.splitlines() if line.startswith("note: ")]


def moves(result):
    return [line for line in result.stderr.splitlines() if " from queue " in line]


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_one_note_names_the_machine_and_the_directory(punctual, options):
    add_worker("celery-1@central")
    add_worker("celery-2@central")
    add_worker("celery-3@web2", "web2")
    result = punctual(*IMPORT, "--json", *options, stdin=LINES)
    assert notes(result) == [f"the commands will run on central (queue default), in /srv/app.{SET_HOME}"]
    assert len(json.loads(result.stdout)["created"]) == 2


def test_a_shared_queue_gives_each_run_to_one_machine(punctual):
    add_worker("celery@web2", "web", directory="/opt")
    add_worker("celery@web1", "web")
    assert notes(punctual(*IMPORT, "--queue", "web", stdin=LINES)) == [
        f"each run will go to only one of web1, web2 (queue web), in /srv/app on web1 or /opt on web2.{SET_HOME}"
    ]


def test_the_note_stays_short_for_many_machines(punctual):
    for number in range(9):
        add_worker(f"celery@web{number}", directory=f"/{number}")
    [note] = notes(punctual(*IMPORT, stdin=LINES))
    assert "web0, web1, web2, web3, web4, 4 more (queue default)" in note
    assert "web5" not in note


def test_draining_and_silent_workers_do_not_count(punctual):
    add_worker("celery@silent")
    with db.transaction() as session:
        session.execute(text("UPDATE nodes SET seen_at = now() - interval '30 s'"))
    add_worker("celery@draining", draining=True)
    [note] = notes(punctual(*IMPORT, stdin=LINES))
    assert note.startswith("queue default has no worker.")


def test_a_queue_without_a_worker_is_named(punctual):
    add_worker("celery@central")
    assert notes(punctual(*IMPORT, "--queue", "web2", stdin=LINES)) == [
        f"queue web2 has no worker. The commands will wait for one, and run in the worker's directory.{SET_HOME}"
    ]


@pytest.mark.parametrize(
    ("crontab", "expected"),
    [
        (f"HOME=/home/me\n{LINES}", "in /home/me."),
        (f"{LINES}HOME=/home/me\n@daily ls\n", f"in /home/me, or without HOME in /srv/app.{SET_HOME}"),
    ],
)
def test_the_home_of_the_crontab_replaces_the_directory_of_the_worker(punctual, crontab, expected):
    add_worker("celery@central")
    assert notes(punctual(*IMPORT, stdin=crontab)) == [f"the commands will run on central (queue default), {expected}"]


def test_an_older_worker_reports_no_directory(punctual):
    add_node("worker", "celery@central", queues=["default"], processes=2)
    assert notes(punctual(*IMPORT, stdin=LINES)) == [
        f"the commands will run on central (queue default), in the worker's directory.{SET_HOME}"
    ]


def test_a_restricted_key_gets_the_note(punctual, make_key):
    add_worker("celery@web2", "web2")
    key = make_key("editor", queues=["web2"])["key"]
    [note] = notes(punctual(*IMPORT, "--queue", "web2", stdin=LINES, PUNCTUAL_KEY=key))
    assert "on web2 (queue web2), in /srv/app" in note


def test_a_restricted_key_sees_no_directory_of_another_queue(punctual, make_key):
    add_worker("celery@central", directory="/srv/private")
    key = make_key("viewer", queues=["web2"])["key"]
    assert "/srv/private" in punctual("system", "--json").stdout
    assert "/srv/private" not in punctual("system", "--json", PUNCTUAL_KEY=key).stdout


def test_control_characters_of_a_directory_do_not_reach_the_terminal(punctual):
    add_worker("celery@central", directory="/srv/\x1b[2Japp")
    [note] = notes(punctual(*IMPORT, stdin=LINES))
    assert "[2Japp" in note
    assert "\x1b" not in note


def test_the_import_continues_if_the_server_does_not_name_the_machines(scripted):
    answers = {
        "GET /cluster": (403, {"message": "No."}, {}),
        "POST /tasks/search": {"items": [], "next": None},
        "POST /tasks/import": {"created": ["a"], "updated": [], "unchanged": [], "deleted": []},
    }
    result = scripted(answers, *IMPORT, stdin=LINES)
    [note] = notes(result)
    assert note == (
        "the server did not name the machines of queue default. Each run will go to one of them,"
        f" in the worker's directory.{SET_HOME}"
    )
    assert "1 created" in result.stderr


def test_the_same_line_of_another_machine_is_reported_as_a_move(punctual):
    line = "@daily ls\n"
    assert moves(punctual(*IMPORT, "--queue", "web1", stdin=line)) == []
    remedy = "To keep a task for each machine, import each crontab with its own --queue and --prefix."
    assert moves(punctual(*IMPORT, "--queue", "web2", "--dry-run", stdin=line)) == [
        f"warning: 1 task would move from queue web1 to queue web2: 'ls (@daily)'. {remedy}"
    ]
    assert moves(punctual(*IMPORT, "--queue", "web2", "--prefix", "web2: ", stdin=line)) == []
    assert moves(punctual(*IMPORT, stdin=line)) == [
        f"warning: 1 task moved from queue web1 to queue default: 'ls (@daily)'. {remedy}"
    ]


def test_the_tasks_of_another_machine_are_not_suggested_for_deletion(punctual):
    punctual(*IMPORT, "--queue", "web1", stdin="@daily ls\n")
    assert "has no line" not in punctual(*IMPORT, "--queue", "web2", stdin="@daily pwd\n").stderr
    assert "'ls (@daily)' has no line" in punctual(*IMPORT, "--queue", "web1", stdin="@daily id\n").stderr


def test_moves_of_other_formats_are_reported_together(punctual):
    task = {"target": "debug.echo", "schedule": {"type": "manual"}}
    tasks = json.dumps([task | {"name": name} for name in "abcdefg"])
    punctual("import", "-", stdin=tasks)
    result = punctual("import", "-", "--queue", "web2", "--json", stdin=tasks)
    assert moves(result) == [
        "warning: 7 tasks moved from queue default to queue web2: 'a', 'b', 'c', 'd', 'e', 2 more."
    ]
    assert "note: " not in result.stderr
    assert len(json.loads(result.stdout)["updated"]) == 7
