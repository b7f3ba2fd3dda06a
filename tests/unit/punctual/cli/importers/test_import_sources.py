"""Importers read their sources as the other scheduler does, and account for each entry."""

import bz2
import gzip
import json
import lzma
import random
import zipfile
from datetime import UTC, datetime, timedelta, timezone
from itertools import islice
from zoneinfo import ZoneInfo

import pytest
import yaml
from celery import schedules
from dateutil import rrule

from punctual.cli.errors import CliError
from punctual.cli.importers import crontab, yaml_tasks
from punctual.cli.importers.from_beat import celery_app, django_celery_beat, django_fixtures
from punctual.converters import celery_beat, fixed_offsets, redbeat_rules
from punctual.converters.drafts import Conversion, Unconvertible

NOW = datetime(2026, 11, 21, tzinfo=UTC)
CRONTAB = {
    "model": "django_celery_beat.CrontabSchedule",
    "pk": "1",
    "fields": {"minute": 0, "hour": 4, "timezone": "UTC"},
}
XML = """<?xml version="1.0" encoding="utf-8"?>
<django-objects version="1.0">
  <object model="django_celery_beat.crontabschedule" pk="1">
    <field name="minute">0</field><field name="hour">4</field><field name="timezone">UTC</field>
  </object>{}
</django-objects>"""
XML_TASK = """<object model="django_celery_beat.periodictask">
  <field name="name">{}</field><field name="task">a.b</field><field name="one_off">False</field>
  <field name="interval"><None></None></field><field name="crontab">1</field></object>"""


def periodic(name, **fields):
    return {"model": "django_celery_beat.periodictask", "fields": {"name": name, "task": "a.b", "crontab": 1} | fields}


def names(conversion):
    return [draft.fields["name"] for draft in conversion.drafts]


OBJECTS = [CRONTAB, periodic("first") | {"pk": None}, periodic("second") | {"pk": None}, periodic("third", crontab=1.0)]
TEXTS = {
    "json": json.dumps(OBJECTS, indent=2),
    "jsonl": "\n".join(map(json.dumps, OBJECTS)),
    "yaml": yaml.safe_dump(OBJECTS),
    "xml": XML.format("".join(map(XML_TASK.format, ("first", "second", "third")))),
}


@pytest.mark.parametrize("format_", TEXTS)
@pytest.mark.parametrize("suffix", ["", ".gz", ".bz2", ".xz", ".lzma", ".zip"])
def test_each_format_of_loaddata_gives_the_same_tasks(tmp_path, format_, suffix):
    path, content = tmp_path / f"dump.{format_}{suffix}", TEXTS[format_].encode()
    if suffix == ".zip":
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr("dump", content)
    else:
        path.write_bytes({"": bytes, ".gz": gzip.compress, ".bz2": bz2.compress}.get(suffix, lzma.compress)(content))
    result = django_celery_beat.convert(django_fixtures.read(str(path)), now=NOW)
    assert (names(result), result.problems, result.notes) == (["first", "second", "third"], [], [])
    assert {draft.fields["schedule"]["expression"] for draft in result.drafts} == {"0 4 * * *"}
    assert not any("max_runs" in draft.fields for draft in result.drafts)


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("a.json.gz", b"[]", "Not a gzipped file"),
        ("a.json.gz", gzip.compress(b"[]", mtime=0)[:-4], "ended before"),
        ("a.xml", b"<!DOCTYPE a []><django-objects/>", "DOCTYPE"),
        ("a.json", b"", "not a fixture"),
        ("a.jsonl", b"{}\n{", "a.jsonl:2: invalid JSON"),
    ],
)
def test_a_damaged_fixture_is_refused(tmp_path, name, content, reason):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(CliError, match=reason):
        django_fixtures.read(str(tmp_path / name))


def test_each_object_of_a_fixture_is_imported_or_reported():
    objects = [CRONTAB | {"pk": None}, periodic("lost") | {"pk": 1}, periodic("kept") | {"pk": "1"}, {"model": "a.b"}]
    result = django_celery_beat.convert([*objects, periodic("off", enabled="False")], now=NOW)
    assert names(result) == ["kept"]
    assert [note.place for note in result.notes] == ["lost", "off"]
    assert [problem.place for problem in result.problems] == ["object 4"]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"every": "ten"}, 'every must be a whole number, not "ten"'),
        ({"period": 5}, "period must be days, hours, minutes, seconds or microseconds, not 5"),
        ({"every": None}, "'every' is missing"),
    ],
)
def test_a_wrong_type_in_a_fixture_is_named(fields, reason):
    row = {"model": "django_celery_beat.intervalschedule", "pk": 1, "fields": {"every": "2", "period": "days"} | fields}
    assert reason in django_celery_beat.convert([row, periodic("a", interval=1)], now=NOW).problems[0].reason


@pytest.mark.parametrize(
    ("command", "note"),
    [
        ("(sleep 2; date) >/dev/null 2>&1 &", None),
        ("date >/proc/1/fd/1 2>/proc/1/fd/2", "the output is stored with each run"),
    ],
)
def test_a_crontab_line_that_works_differently_gets_a_note(command, note):
    notes = crontab.convert(f"@daily {command}").notes
    assert [note in each.reason for each in notes] == ([True] if note else [])


def test_a_crontab_with_nowfun_names_the_task_to_create():
    schedule = schedules.crontab(5, 13, nowfun=lambda: datetime.now(ZoneInfo("Europe/Paris")))
    reason = celery_beat.convert({"a": {"task": "a.b", "schedule": schedule}}).problems[0].reason
    assert "--cron '5 13 * * *' --timezone Europe/Paris" in reason


def test_a_repeated_key_and_a_wrong_type_in_a_beat_schedule_are_reported(tmp_path):
    entry = "{'task': 'a.b', 'schedule': 5, 'args': %s}"
    (path := tmp_path / "repeated_keys.py").write_text(
        f"beat_schedule = {{\n'a': {entry % '[1]'},\n'a': {entry % '[2]'},\n'b': {entry % '3'}}}"
    )
    result = celery_app.convert(str(path))
    assert names(result) == ["a"]
    assert "the entry in line 2 is left out" in result.notes[0].reason
    assert "its args must be" in result.problems[0].reason


@pytest.mark.parametrize("text", ["name: a\ntarget:\xa0b\nschedule: c", "name:\xa0a\ntarget: b", "a:\n\xa0\xa0b: c"])
def test_a_no_break_space_in_yaml_is_named(text):
    conversion = Conversion()
    try:
        yaml_tasks.add_tasks(conversion, "a.yaml", text)
    except CliError as exc:
        conversion.add_problem("", str(exc))
    assert "no-break space (U+00A0)" in conversion.problems[0].reason


def test_a_no_break_space_that_leaves_valid_yaml_is_noted():
    conversion = Conversion()
    yaml_tasks.add_tasks(conversion, "a.yaml", "name: a\xa0b\ntarget: b\nkwargs:\n\xa0\xa0url: c")
    assert [(note.place, "no-break space" in note.reason) for note in conversion.notes] == [("a.yaml:4", True)]


def test_a_link_to_another_folder_of_yaml_files_is_noted(tmp_path):
    for name in ("tasks", "other"):
        (tmp_path / name).mkdir()
    (tmp_path / "tasks/link").symlink_to(tmp_path / "other")
    assert "link to another folder" in yaml_tasks.read(tmp_path / "tasks").notes[0].reason


def test_a_daily_rule_of_redbeat_in_newfoundland_moves_to_utc():
    starts = datetime(2026, 1, 1, 12, 30, tzinfo=UTC)
    schedule = redbeat_rules.convert({"freq": rrule.DAILY, "dtstart": starts.timestamp(), "dtstart_tz": -210.0}, starts)
    assert schedule == {"type": "rrule", "rule": "FREQ=DAILY", "starts": starts.isoformat(), "timezone": "UTC"}


def test_rules_with_odd_offsets_keep_their_slots():
    rng, moved = random.Random(1), 0
    choices = {"byhour": [[9], [0, 23], 22], "byminute": [[0, 45], [10]], "byweekday": [[0, 4]], "interval": [7, 11]}
    for _ in range(150):
        offset = timezone(timedelta(minutes=rng.choice([-210, -150, 630, 765])))
        starts = datetime(2026, 1, 31, rng.choice([0, 9, 23]), rng.choice([0, 40]), tzinfo=offset)
        parts = {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.4}
        parts["freq"] = rng.choice([rrule.MONTHLY, rrule.WEEKLY, rrule.DAILY, rrule.HOURLY, rrule.MINUTELY])
        if parts.get("interval") == 7 and "byweekday" in parts:  # it may never have a slot
            continue
        try:
            new_parts, new_starts, _ = fixed_offsets.in_zone(parts, starts)
        except Unconvertible:
            continue
        moved += 1
        expected = list(islice(rrule.rrule(dtstart=starts, **parts), 30))
        assert list(islice(rrule.rrule(dtstart=new_starts, **new_parts), 30)) == expected, (parts, starts)
    assert moved > 100
