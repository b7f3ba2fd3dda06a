"""Import a source that was generated again, and export into an existing file."""

import json

import pytest

from app import db
from app.models import Target


@pytest.fixture
def imported(ask, client):
    """Return a function that imports a crontab, and returns the name of each command's task."""
    with db.transaction() as session:
        details = {"queue": "default", "signature": "()", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", **details))

    def call(text, *options):
        ask("import", "-", "--from", "crontab", *options, stdin=text)
        tasks = client.get("/api/v1/tasks?target=shell.run").json["items"]
        return sorted((task["kwargs"]["argv"][2], task["name"]) for task in tasks)

    return call


def jobs(*commands):
    return "TOKEN=secret\n" + "".join(f"# Backup\n@daily {command}\n" for command in commands)


def test_lines_with_one_comment_keep_their_numbers(imported):
    first = [("a", "Backup (@daily)"), ("b", "Backup (@daily) 2")]
    assert imported(jobs("a", "b")) == first
    assert imported(jobs("b", "a")) == first
    assert imported(jobs("b")) == first
    assert imported(jobs("c", "b", "a")) == [*first, ("c", "Backup (@daily) 3")]


def test_a_line_keeps_its_name_if_its_comment_changes_or_goes_to_another_line(imported):
    first = [("a", "Generated on Monday (@daily)")]
    assert imported("# Generated on Monday\n@daily a") == first
    assert imported("# Generated on Tuesday\n@daily a") == first
    assert imported("# Generated on Monday\n@daily b\n@daily a") == [*first, ("b", "Generated on Monday (@daily) 2")]


def test_a_changed_command_below_the_same_comment_updates_its_task(imported):
    imported(jobs("a", "b"))
    assert imported(jobs("b", "c")) == [("b", "Backup (@daily) 2"), ("c", "Backup (@daily)")]


def test_the_tasks_of_another_prefix_are_left_alone(imported):
    imported("@daily a", "--prefix", "web1: ")
    assert imported("@daily a") == [("a", "a (@daily)"), ("a", "web1: a (@daily)")]


def dump(*arguments):
    schedule = {"every": 1, "period": "days"}
    objects = [{"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": schedule}]
    for key, argument in enumerate(arguments, 1):
        fields = {"name": "a", "task": "debug.echo", "interval": 1, "args": f"[{argument}]"}
        objects.append({"model": "django_celery_beat.periodictask", "pk": key, "fields": fields})
    return json.dumps(objects)


def test_equal_names_in_a_fixture_survive_another_order_and_new_keys(ask, punctual):
    words = ("import", "-", "--from", "django-celery-beat")
    assert "named 'a 2', because another entry has its name" in punctual(*words, stdin=dump(1, 2)).stderr
    assert sorted(ask(*words, stdin=dump(2, 1))["unchanged"]) == ["a", "a 2"]


def test_another_crontab_does_not_replace_a_job_that_differs_in_a_secret(imported):
    imported("TOKEN=a\n# Shop A\n@daily sync")
    assert imported("TOKEN=b\n# Shop B\n@daily sync") == [("sync", "Shop A (@daily)"), ("sync", "Shop B (@daily)")]


def test_equal_names_in_a_fixture_leave_a_task_alone_whose_name_ends_with_a_number(ask, register):
    register(name="a 2024", target="debug.echo")
    assert sorted(ask("import", "-", "--from", "django-celery-beat", stdin=dump(1, 2))["created"]) == ["a", "a 2"]


def test_a_repeated_limit_is_reported(punctual):
    line = json.dumps({"kind": "limit", "name": "a", "concurrency": 1})
    assert "-:2: the name 'a' is already used" in punctual("import", "-", stdin=f"{line}\n{line}", code=1).stderr


def test_an_export_replaces_its_file_only_if_it_succeeds(punctual, register, tmp_path):
    register(name="a")
    (folder := tmp_path / "exports").mkdir()
    (file := folder / "tasks.jsonl").write_text("earlier")
    file.chmod(0o640)
    punctual("export", "--q", "x" * 1000, "--output", str(file), code=1)
    assert file.read_text() == "earlier"
    punctual("export", "--output", str(file))
    assert json.loads(file.read_text())["name"] == "a"
    assert (file.stat().st_mode & 0o777, list(folder.iterdir())) == (0o640, [file])
    punctual("export", "--output", " ", code=2)
