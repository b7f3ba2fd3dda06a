"""The command line with the real API: files, other schedulers, keys, the audit log, and bulk operations."""

import json

import pytest
from sqlalchemy import text

from app import db
from app.access import audit_log

CRONTAB = """\
SHELL=/bin/bash
PATH=/usr/bin:/bin
HOME=/srv
# Rotate the logs
*/15 3 * * MON-FRI rotate --all
@hourly check
0 0 13 * 5 unlucky
"""
BEAT = """
from celery.schedules import crontab
beat_schedule = {
    "each quarter": {"task": "debug.echo", "schedule": 900, "args": (1, 2)},
    "first mondays": {"task": "debug.echo", "schedule": crontab("0", "9", day_of_month="1-7", day_of_week="mon")},
    "unlucky": {"task": "debug.echo", "schedule": crontab("0", "9", day_of_month="13", day_of_week="fri")},
}
"""
DUMP = [
    {"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": {"every": 2, "period": "hours"}},
    {"model": "django_celery_beat.clockedschedule", "pk": 1, "fields": {"clocked_time": "2090-01-01T00:00:00Z"}},
    {
        "model": "django_celery_beat.periodictask",
        "pk": 1,
        "fields": {"name": "often", "task": "debug.echo", "interval": 1, "start_time": "2027-01-01T00:00:00Z"},
    },
    {
        "model": "django_celery_beat.periodictask",
        "pk": 2,
        "fields": {"name": "once", "task": "debug.echo", "clocked": 1},
    },
]


@pytest.fixture
def shell(database):
    """Make `shell.run` known, which imported crontabs need."""
    with db.engines().default.begin() as connection:
        connection.execute(
            text(
                "INSERT INTO targets (name, queue, signature, documentation, last_seen_at)"
                " VALUES ('shell.run', 'default', '(argv, env=None, cwd=None)', 'Runs a program.', now())"
            )
        )


def test_importing_an_export_changes_nothing(punctual, ask, register, tmp_path):
    register(name="a", labels={"team": "x"})
    register(name="b", labels={"team": "x"}, schedule={"type": "rrule", "rule": "FREQ=DAILY"} | STARTS)
    register(name="c")
    path = tmp_path / "tasks.jsonl"
    path.write_text(punctual("export", "--label", "team:x").stdout)
    assert ask("import", str(path)).items() >= {"created": [], "updated": [], "unchanged": ["a", "b"]}.items()
    path.write_text(path.read_text().replace('"priority": 5', '"priority": 7'))
    assert "update  a     priority  5       7" in punctual("import", str(path), "--dry-run").stdout
    assert ask("tasks", "show", "a")["priority"] == 5
    assert len(ask("import", str(path))["updated"]) == 2
    assert ask("tasks", "show", "b")["priority"] == 7


STARTS = {"starts": "2026-01-01T09:00:00Z", "timezone": "Europe/Paris"}


def test_rejected_tasks_of_an_import_are_reported_with_their_lines(punctual, ask, tmp_path):
    valid_line = '{"name": "good", "target": "debug.echo", "schedule": {"type": "now"}}\n'
    path = tmp_path / "f"
    path.write_text(
        valid_line + valid_line.replace("good", "bad").replace('"now"', '"cron", "expression": "61 * * * *"')
    )
    result = punctual("import", str(path), code=1)
    assert result.stderr.splitlines()[0].startswith(f"{path}:2: schedule.expression: ")
    assert result.stderr.splitlines()[1] == "punctual: Some tasks are not valid: nothing was imported."
    assert ask("tasks", "list") == []


@pytest.mark.parametrize(
    ("name", "content", "format_", "count"),
    [
        ("crontab", CRONTAB, "crontab", 3),
        ("beat.py", BEAT, "celery", 3),
        ("dump.json", json.dumps(DUMP), "django-celery-beat", 2),
    ],
)
def test_a_second_import_from_another_scheduler_changes_nothing(ask, shell, tmp_path, name, content, format_, count):
    (tmp_path / name).write_text(content)
    words = ["import", str(tmp_path / name), "--from", format_, "--label", f"from:{format_}"]
    first = ask(*words)
    assert (len(first["created"]), first["updated"], first["unchanged"]) == (count, [], [])
    second = ask(*words)
    assert (second["created"], second["updated"], second["unchanged"]) == ([], [], first["created"])
    assert len(ask("tasks", "list", "--label", f"from:{format_}")) == count


def test_with_skip_unconvertible_rejected_tasks_are_listed_and_the_others_imported(punctual, ask, tmp_path):
    entry = "{'task': '%s', 'schedule': %s}"
    entries = {
        "good": ("debug.echo", 60),
        "gone": ("billing.charge", 60),
        "odd": ("debug.echo", "60, 'args': [1] * 99999"),
    }
    text = ", ".join(f"'{name}': {entry % value}" for name, value in entries.items())
    (tmp_path / "beat.py").write_text(f"beat_schedule = {{{text}}}")
    words = ["import", str(tmp_path / "beat.py"), "--from", "celery"]
    assert "nothing was imported" in punctual(*words, code=1).stderr
    for _ in range(2):
        result = punctual(*words, "--skip-unconvertible")
        skipped = [line for line in result.stderr.splitlines() if line.startswith("not imported: ")]
        assert sorted(line.split(": ")[1:3] for line in skipped) == [["gone", "target"], ["odd", "args"]]
        assert [task["name"] for task in ask("tasks", "list")] == ["good"]


def test_removing_one_of_three_equal_lines_of_a_crontab_changes_no_other_task(punctual, shell, tmp_path):
    path = tmp_path / "tab"
    lines = [f"0 {hour} * * * sync-all\n" for hour in (1, 2, 3)]
    words = ["import", str(path), "--from", "crontab", "--prefix", "web1: ", "--json"]
    path.write_text("".join(lines))
    punctual(*words)
    path.write_text(lines[0] + lines[2])
    kept_entries = ["web1: sync-all (0 1 * * *)", "web1: sync-all (0 3 * * *)"]
    assert json.loads(punctual(*words).stdout) == {
        "created": [],
        "updated": [],
        "unchanged": kept_entries,
        "deleted": [],
    }


def test_tasks_with_a_label_can_be_paused_resumed_and_deleted(punctual, ask, register):
    for name in ("a", "b", "c"):
        register(name=name, labels={"team": "y" if name == "c" else "x"})
    assert punctual("tasks", "pause", "--label", "team:x", "--note", "holidays", "--yes").stdout == "paused: 2\n"
    assert {task["note"] for task in ask("tasks", "list", "--state", "paused")} == {"holidays"}
    assert ask("tasks", "resume", "--label", "team:x", "--yes") == {"tasks": 2}
    assert ask("tasks", "delete", "--label", "team:x", "--yes") == {"tasks": 2}
    assert [task["name"] for task in ask("tasks", "list")] == ["c"]


def test_after_maintenance_only_the_tasks_with_its_note_are_resumed(punctual, ask, register):
    for name in ("a", "b", "c"):
        register(name=name)
    ask("tasks", "pause", "a", "--note", "holidays")
    punctual("tasks", "pause", "--all", "--yes", code=2)
    assert ask("tasks", "pause", "--all", "--note", "upgrade", "--yes") == {"tasks": 2}
    assert ask("tasks", "resume", "--note", "upgrade", "--yes") == {"tasks": 2}
    assert [task["name"] for task in ask("tasks", "list", "--state", "paused")] == ["a"]


def test_a_task_with_any_name_can_be_created_and_replaced(punctual, ask):
    words = ["tasks", "create", "--name", "отчёт/1", "--target", "debug.echo", "--at", "2090-01-01T09:00:00Z"]
    result = ask(*words, "--replace")
    assert ask(*words, "--replace", "--priority", "7")["id"] == result["id"]
    assert ask("tasks", "show", "отчёт/1")["priority"] == 7
    punctual(*words, code=1)
    punctual("tasks", "create", "--target", "debug.echo", "--now", "--replace", code=2)


def test_a_new_key_has_the_permissions_of_its_role_until_it_is_revoked(punctual, ask, register):
    register(name="a")
    result = punctual("keys", "create", "--name", "ci", "--role", "viewer", "--expires", "30d")
    key = result.stdout.strip()
    assert len(result.stdout.splitlines()) == 1
    assert key not in result.stderr
    assert ask("tasks", "list", PUNCTUAL_KEY=key)[0]["name"] == "a"
    refused = punctual("tasks", "delete", "a", code=1, PUNCTUAL_KEY=key)
    assert refused.stderr == "punctual: This requires the role editor. Your key has the role viewer.\n"
    [listed] = ask("keys", "list")
    assert key not in json.dumps(listed)
    punctual("keys", "revoke", listed["id"])
    assert punctual("tasks", "list", code=1, PUNCTUAL_KEY=key).stderr.startswith("punctual: A valid API key")


def test_the_real_audit_log_is_verified(punctual, ask, register):
    for name in ("a", "ü", "c"):
        register(name=name, labels={"größe": "日本"}, jitter=1.5)
    assert ask("audit", "verify")["unsealed"] == 3
    db.run_in_transaction(audit_log.seal)
    ask("tasks", "pause", "a", "--note", "why")
    verdict = ask("audit", "verify")
    assert (verdict["good"], verdict["unsealed"], verdict["broken"]) == (3, 1, None)
    db.run_in_transaction(audit_log.seal)
    assert ask("audit", "verify")["good"] == 4
    [paused] = ask("audit", "list", "--action", "pause")
    assert paused["hash"] == ask("audit", "verify")["head"]
    with db.engines().default.begin() as connection:
        connection.execute(text("UPDATE audit SET subject_name = 'x' WHERE position = 2"))
    result = punctual("audit", "verify", code=1)
    assert result.stderr == "punctual: The chain is broken at position 2: its content was changed.\n"


def test_statistics_equal_those_of_the_api(ask, punctual, run):
    assert ask("stats", "--since", "1h")["runs"].keys() >= {"succeeded", "failed"}
    assert "lateness.p99_ms" in punctual("stats", "--task", run["task_name"]).stdout
    assert ask("runs", "show", run["id"], "--wait", "1", code=3)["state"] == "pending"
