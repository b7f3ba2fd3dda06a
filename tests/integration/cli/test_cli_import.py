"""Export and import by the command line, against a server that sends prepared responses."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from support.stores import ROOT

EMPTY = {"items": [], "next": None}


@pytest.fixture
def punctual(scripted):
    return scripted


def test_an_export_prints_the_lines_of_the_server_with_control_characters_escaped(punctual):
    text = '{"name": "a"}\n{"name": "ü"}\n{"name": "b\u2028c\x85"}\n'
    result = punctual({"GET /tasks/export": (200, text, {})}, "export", "--label", "team:billing")
    assert result.stdout == text.replace("\x85", "\\u0085")
    assert result.script.requests[0]["query"] == {"label": "team:billing"}
    assert "Wrong." in punctual({"GET /tasks/export": (403, {"message": "Wrong."}, {})}, "export", code=1).stderr


def import_result(request):
    """Return the response of a server that has none of the tasks yet."""
    return {
        "created": [item["name"] for item in request["body"]["items"]],
        "updated": [],
        "unchanged": [],
        "deleted": [],
    }


def write_tasks(path, tasks):
    path.write_text("".join(json.dumps(task) + "\n" for task in tasks))
    return str(path)


@pytest.fixture
def tasks(tmp_path):
    """Return a function that writes a file with this number of tasks."""

    def write(count, **fields):
        return write_tasks(tmp_path / "tasks.jsonl", [{"name": f"t{number}", **fields} for number in range(count)])

    return write


def test_an_import_prints_created_changed_and_unchanged_tasks(punctual, tasks):
    changed = {"name": "t1", "fields": {"priority": {"before": 5, "after": 7}, "args": {"before": [], "after": [1]}}}
    answers = {"POST /tasks/import": {"created": ["t0"], "updated": [changed], "unchanged": ["t2"], "deleted": []}}
    result = punctual(answers, "import", tasks(3), "--dry-run")
    assert [line.split() for line in result.stdout.splitlines()] == [
        ["WHAT", "TASK", "FIELD", "BEFORE", "AFTER"],
        ["create", "t0", "-", "-", "-"],
        ["update", "t1", "priority", "5", "7"],
        ["update", "t1", "args", "-", "1"],
    ]
    assert result.stderr == "1 would be created, 1 would be updated, 1 unchanged\n"
    assert result.script.requests[0]["query"] == {"dry_run": "1"}
    output = punctual(answers, "import", tasks(3), "--json")
    assert json.loads(output.stdout) == {
        "created": ["t0"],
        "updated": [changed],
        "unchanged": ["t2"],
        "deleted": [],
    }
    assert output.stderr == ""
    assert output.script.requests[0]["query"] == {}


def test_many_tasks_are_sent_in_batches_after_a_dry_run_of_all(punctual, tasks):
    result = punctual({"POST /tasks/import": import_result}, "import", tasks(2500), "--json")
    assert json.loads(result.stdout)["created"] == [f"t{number}" for number in range(2500)]
    sent = [(len(request["body"]["items"]), request["query"]) for request in result.script.requests]
    assert sent == [(size, query) for query in ({"dry_run": "1"}, {}) for size in (1000, 1000, 500)]


def test_a_batch_does_not_exceed_the_maximum_size_of_a_request(punctual, tasks):
    result = punctual({"POST /tasks/import": import_result}, "import", tasks(700, args=[30_000 * "x"]), "--dry-run")
    sizes = [int(request["headers"]["Content-Length"]) for request in result.script.requests]
    assert len(sizes) == 4
    assert max(sizes) < 8 * 1024 * 1024


def test_rejected_tasks_are_reported_with_their_lines_in_the_file(punctual, tmp_path):
    (tmp_path / "f").write_text('{"name": "a"}\n\n{"name": "b"}\n')
    errors = {"items": {"1": {"schedule": {"at": ["This is no time."]}, "target": ["Required."]}}}
    body = {"code": "invalid", "status": 422, "message": "Some fields are not valid.", "errors": errors}
    result = punctual({"POST /tasks/import": (422, body, {})}, "import", str(tmp_path / "f"), code=1)
    assert result.stderr.splitlines() == [
        f"{tmp_path}/f:3: schedule.at: This is no time.",
        f"{tmp_path}/f:3: target: Required.",
        "punctual: Some tasks are not valid: nothing was imported.",
    ]


def test_after_an_error_the_number_of_imported_tasks_is_printed(punctual, tasks):
    refusal = (409, {"code": "conflict", "status": 409, "message": "It does not fit.", "errors": {}}, {})
    answers = {"POST /tasks/import": [import_result, import_result, import_result, refusal]}
    result = punctual(answers, "import", tasks(1001), code=1)
    assert result.stderr == "punctual: It does not fit: 1000 tasks were already imported.\n"


def test_a_task_that_cannot_be_converted_stops_the_import_unless_it_may_be_skipped(punctual, tmp_path):
    path = tmp_path / "crontab"
    path.write_text("@reboot x\n# Backup\n0 1 * * * backup\n")
    words = ["import", str(path), "--from", "crontab", "--timezone", "UTC"]
    stopped = punctual({}, *words, code=1)
    assert f"not converted: {path}:1: @reboot" in stopped.stderr
    assert "nothing was imported" in stopped.stderr
    assert stopped.script.requests == []
    options = ["--skip-unconvertible", "--prefix", "web1: ", "--label", "from:cron", "--queue", "web1"]
    _, sent = punctual({"POST /tasks/import": import_result, "POST /tasks/search": EMPTY}, *words, *options).script.of(
        "/tasks/import"
    )
    [task] = sent["body"]["items"]
    assert (task["name"], task["labels"], task["queue"]) == ("web1: Backup (0 1 * * *)", {"from": "cron"}, "web1")
    assert task["kwargs"]["argv"] == ["/bin/sh", "-c", "backup"]


def test_a_crontab_without_a_time_zone_uses_the_zone_of_this_machine(punctual, monkeypatch):
    monkeypatch.setenv("TZ", "Europe/Paris")
    answers = {"POST /tasks/import": import_result, "POST /tasks/search": EMPTY}
    result = punctual(answers, "import", "-", "--from", "crontab", stdin="0 1 * * * x\n")
    assert "interpreting its times as Europe/Paris" in result.stderr
    assert result.script.requests[2]["body"]["items"][0]["schedule"]["timezone"] == "Europe/Paris"


APP = """
from celery import Celery
from celery.schedules import crontab, solar
print("made")
app = Celery("shop", set_as_current=False)
app.conf.timezone = "Europe/Paris"
app.conf.beat_schedule = {
    "charge": {"task": "billing.charge", "schedule": crontab(hour=7, minute=30), "args": (1,)},
    %s
}

@app.on_after_finalize.connect
def more(sender, **_):
    sender.add_periodic_task(90.0, sender.signature("billing.check"), name="check")
"""


SUN = '"dusk": {"task": "lamps.on", "schedule": solar("sunset", 48.8, 2.3)},'


@pytest.mark.parametrize("attribute", ["", ":app", ":app.conf.beat_schedule"])
def test_the_schedule_of_a_celery_app_is_imported_from_its_file(punctual, tmp_path, attribute):
    (tmp_path / "celery.py").write_text(APP % "")
    words = ["import", f"{tmp_path}/celery.py{attribute}", "--from", "celery", "--json"]
    result = punctual({"POST /tasks/import": import_result, "GET /tasks": EMPTY}, *words)
    charge, *check = result.script.requests[0]["body"]["items"]
    zone = "UTC" if "beat_schedule" in attribute else "Europe/Paris"
    assert charge["schedule"] == {"type": "cron", "expression": "30 7 * * *", "timezone": zone}
    assert [(task["target"], task["schedule"]["every"]) for task in check][: not attribute.endswith("e")] == (
        [("billing.check", 90)] if not attribute.endswith("e") else []
    )
    assert json.loads(result.stdout)["updated"] == []  # the output of the imported file is not part of ours


def test_a_solar_schedule_does_not_prevent_the_conversion_of_the_others(punctual, tmp_path):
    (tmp_path / "shop.py").write_text(APP % SUN)
    words = ["import", f"{tmp_path}/shop.py", "--from", "celery"]
    assert "not converted: dusk: solar schedules are not supported" in punctual({}, *words, code=1).stderr


@pytest.mark.parametrize(
    ("source", "text", "message"),
    [
        ("none.py", None, "no such file"),
        ("no.such.module", None, "importing it failed: ModuleNotFoundError"),
        ("bad.py", "1 / 0", "importing it failed: ZeroDivisionError: division by zero"),
        ("ends.py", "raise SystemExit(3)", "importing it failed: SystemExit: 3"),
        ("empty.py", "", "found no Celery app and no beat_schedule"),
        ("one.py:two", "three = 3", "it has no attribute two"),
        ("one.py:three", "three = 3", "this is neither a Celery app nor the dict"),
    ],
)
def test_a_file_without_a_schedule_causes_an_error_of_one_line(punctual, tmp_path, monkeypatch, source, text, message):
    monkeypatch.chdir(tmp_path)
    if text is not None:
        Path(source.partition(":")[0]).write_text(text)
    result = punctual({}, "import", source, "--from", "celery", code=1)
    assert message in result.stderr
    assert result.stderr.count("\n") == 1


def test_entries_that_included_modules_add_are_imported(punctual, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app_of_a_bakery.py").write_text(
        "from celery import Celery\napp = Celery('bakery', set_as_current=False, include=['tasks_of_a_bakery'])\n"
    )
    (tmp_path / "tasks_of_a_bakery.py").write_text(
        "from app_of_a_bakery import app\n"
        "@app.on_after_finalize.connect\n"
        "def more(sender, **_):\n"
        "    sender.add_periodic_task(90.0, sender.signature('bakery.bake'), name='bake')\n"
    )
    result = punctual(
        {"POST /tasks/import": import_result, "GET /tasks": EMPTY}, "import", "app_of_a_bakery", "--from", "celery"
    )
    assert [task["name"] for task in result.script.requests[0]["body"]["items"]] == ["bake"]


def test_a_schedule_dict_uses_the_time_zone_in_the_same_module(punctual, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    text = (
        "from celery.schedules import crontab\nTIME_ZONE = 'Asia/Tokyo'\n"
        "CELERY_BEAT_SCHEDULE = {'a': {'task': 'x', 'schedule': crontab()}}\n"
    )
    (tmp_path / "settings_of_a_shop.py").write_text(text)
    result = punctual(
        {"POST /tasks/import": import_result, "GET /tasks": EMPTY}, "import", "settings_of_a_shop", "--from", "celery"
    )
    assert result.script.requests[0]["body"]["items"][0]["schedule"]["timezone"] == "Asia/Tokyo"


@pytest.mark.parametrize("format_", ["celery", "django-celery-beat"])
def test_without_celery_its_formats_cause_an_error_of_one_line(format_):
    code = "import sys; sys.modules['celery'] = None; from punctual.cli.__main__ import main; main()"
    command = [sys.executable, "-c", code, "import", "dump.json", "--from", format_]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (1, "punctual: dump.json: install celery to read this format\n")


def test_a_fixture_of_django_celery_beat_is_imported(punctual, tmp_path):
    rows = [
        {"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": {"every": 2, "period": "hours"}},
        {"model": "django_celery_beat.periodictask", "pk": 1, "fields": {"name": "a", "task": "x", "interval": 1}},
    ]
    (tmp_path / "dump.json").write_text(json.dumps(rows))
    words = ["import", f"{tmp_path}/dump.json", "--from", "django-celery-beat"]
    result = punctual({"POST /tasks/import": import_result, "GET /tasks": EMPTY}, *words)
    assert result.script.requests[0]["body"]["items"][0]["schedule"]["every"] == 7200
    rows[0] = {"model": "django_celery_beat.crontabschedule", "pk": 1, "fields": {"hour": "7"}}
    rows[1]["fields"] = {"name": "a", "task": "x", "crontab": 1}
    (tmp_path / "dump.json").write_text(json.dumps(rows))
    result = punctual({"POST /tasks/import": import_result, "GET /tasks": EMPTY}, *words, "--timezone", "Asia/Tokyo")
    assert result.script.requests[0]["body"]["items"][0]["schedule"]["timezone"] == "Asia/Tokyo"
    (tmp_path / "dump.json").write_text("{}")
    assert "not a fixture" in punctual({}, *words, code=1).stderr
