"""Files with a slip or of another format get one line that names the cause."""

import pytest
from click.testing import CliRunner

from punctual import testing
from punctual.cli.__main__ import main
from punctual.cli.importers import conversion, yaml_tasks
from punctual.converters.drafts import Conversion

OTHER_FORMATS = [
    ("a systemd timer", "# hourly\n[Unit]\nDescription=Sync\n\n[Timer]\nOnCalendar=Mon..Fri 07:15\n"),
    ("a systemd timer", "[Timer]\r\nOnCalendar=daily\r\n"),
    ("a systemd service", "[Service]\nExecStart=/bin/sync\n"),
    ("a Kubernetes CronJob", "apiVersion: batch/v1\nkind: CronJob\nspec:\n  schedule: 20 4 * * *\n"),
    ("a Kubernetes CronJob", "apiVersion: batch/v1\nkind: CronJob\nmetadata:\n  name: {{ .Release.Name }}\n"),
    ("a Kubernetes CronJob", '{\n  "apiVersion": "batch/v1",\n  "kind": "CronJob"\n}\n'),
    ("a Kubernetes manifest", "apiVersion: argoproj.io/v1alpha1\nkind: CronWorkflow\n"),
    ("a workflow of GitHub", "name: a\non:\n  schedule:\n    - cron: 0 3 * * *\njobs:\n  a:\n    runs-on: linux\n"),
    ("a workflow of a CI", "stages:\n  - test\nnightly:\n  script: make\n"),
    ("an iCalendar file", "BEGIN:VCALENDAR\r\nBEGIN:VEVENT\r\nDTSTART;VALUE=DATE:20271227\r\nEND:VEVENT\r\n"),
    ("a list of days", "Date,Reason\n2027-05-07,Bridge day\n27.12.2027,Stocktaking\n"),
    ("a list of days", "Market;Holiday;Date\nXNYS;Good Friday;3/26/2027\n"),
    ("a dump of django-celery-beat", '[{"model": "django_celery_beat.periodictask", "fields": {}}]'),
]
READERS = {"json": ["import"], "crontab": ["import", "--from", "crontab"], "yaml": ["apply", "--owner", "a"]}
OUR_FORMATS = {
    "json": ("a file of JSON lines", '{"name": "a", "target": "t"}\n{"name": "b", "target": "t"}\n'),
    "crontab": ("a crontab", "MAILTO=ops\n# nightly\n*/5 3 * * MON /bin/sync\n"),
    "yaml": ("a YAML file of tasks", "- name: a\n  target: t\n"),
}


@pytest.fixture
def error_of(tmp_path):
    def read(reader, text):
        (path := tmp_path / "file").write_text(text, newline="")
        with testing.recording() as recorded:
            result = CliRunner().invoke(main, [*READERS[reader], str(path)], env={"PUNCTUAL_URL": None})
        assert (result.exit_code, recorded.requests) == (1, [])
        [line] = result.stderr.splitlines()
        return line

    return read


@pytest.mark.parametrize("reader", READERS)
def test_a_file_of_another_format_gets_one_line_with_the_way(error_of, reader):
    for name, text in [*OTHER_FORMATS, *(each for key, each in OUR_FORMATS.items() if key != reader)]:
        error = error_of(reader, text)
        assert f"file looks like {name}" in error
        assert "`punctual " in error


def test_an_unknown_format_gets_one_line_too(error_of):
    assert "is not JSON. Name its format with --from" in error_of("json", "<job>\n<at/>\n</job>\n")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("{kind: Calendar, name: a}", "its kind 'Calendar' is unknown. Write calendar"),
        ("{kind: limits, name: a}", "Write limit"),
        ("{kind: task, name: a, target: t}", "A task has no kind"),
        ("{Kind: calendar, name: a}", "Write kind instead of 'Kind'"),
        ("{name: a, holidays: DE}", "Add `kind: calendar`"),
        ("{Name: a, target: t}", "Write name instead of 'Name'"),
        ("{name: a, traget: t}", "Write target instead of 'traget'"),
        ("{name: a, url: x}", "has no target"),
        ("{name: [a], target: t}", "its name must be a text"),
        ("tasks:\n  - name: a\n    target: t", "Remove the line `tasks:`"),
    ],
)
def test_a_slip_in_an_entry_is_named(error_of, text, cause):
    assert cause in error_of("yaml", text)


def test_a_slip_in_the_kind_of_a_json_line_is_named():
    [problem] = conversion.from_json("f", '{"kind": "Calendar", "name": "a"}').problems
    assert problem.reason == "its kind 'Calendar' is unknown. Write calendar"


def read(text):
    result = Conversion()
    yaml_tasks.add_tasks(result, "f", text)
    [draft] = result.drafts
    return draft.fields


def test_a_task_may_contain_another_format():
    assert read("name: a\ntarget: t\nkwargs:\n  json:\n    kind: CronJob")["kwargs"] == {"json": {"kind": "CronJob"}}


@pytest.mark.parametrize("name", ["no", "2027", "1.10", "007", "true", "12:30", "0x1F"])
def test_a_name_stays_text_wherever_it_is_used(name):
    task = read(
        f"{{name: {name}, target: t, limit: {name}, queue: {name}, priority: 1,"
        f" schedule: {{calendar: {name}, task: {name}, every: 60}}, notify: {{channels: [{name}], after_failures: 2}}}}"
    )
    assert (task["name"], task["limit"], task["queue"], task["priority"]) == (name, name, name, 1)
    assert task["schedule"] == {"calendar": name, "task": name, "every": 60}
    assert task["notify"] == {"channels": [name], "after_failures": 2}
