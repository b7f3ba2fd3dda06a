"""Files as people write and save them."""

import io
import json
from datetime import UTC, datetime

import pytest
import yaml
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from app.settings import read_setting
from deploy.server.folder import settings_file
from deploy.server.supervisor import StartError
from punctual import _http
from punctual.cli import param_types
from punctual.cli.errors import CliError, clean_json
from punctual.cli.importers import conversion, crontab, yaml_tasks
from punctual.cli.importers.from_beat import django_celery_beat
from punctual.converters.drafts import Conversion
from punctual.text import text_files

unchecked = settings(suppress_health_check=list(HealthCheck))
TEXTS = st.text(max_size=8) | st.sampled_from(["no", "17:30", "0644", "2030-01-01", "<<", "=", "\x9b\u202e"])
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=6,
)
HEAD = "name: a\ntarget: t\n"
TASK = {"name": "a", "target": "t"}
ALIASES = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(12))


def from_yaml(text):
    result = Conversion()
    yaml_tasks.add_tasks(result, "f", text)
    return result


def fields(result):
    return [draft.fields for draft in result.drafts]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("kwargs: {closes: 17:30, day: 2030-01-05}", {"kwargs": {"closes": "17:30", "day": "2030-01-05"}}),
        ("schedule: {at: 2037-01-05T09:00:00+01:00}", {"schedule": {"at": "2037-01-05T09:00:00+01:00"}}),
        ("schedule: {every: 1:30}", {"schedule": {"every": 90}}),
        ("notify: {on: [failed]}", {"notify": {"on": ["failed"]}}),
        ("labels: {country: NO, 007: 1.10}", {"labels": {"country": "NO", "007": "1.10"}}),
        ("kwargs: {x: 0, <<: [{x: 1, y: 1}, {y: 2, z: 2}]}", {"kwargs": {"x": 0, "y": 1, "z": 2}}),
        ("timeout: &t 1:30\nargs: [*t, true, 0]", {"timeout": 90, "args": ["1:30", True, 0]}),
        (r'args: ["\ud83d\ude00"]', {"args": ["😀"]}),
    ],
)
def test_yaml_is_read_as_it_is_meant(text, expected):
    result = from_yaml(HEAD + text)
    assert (fields(result), result.notes) == ([TASK | expected], [])


def test_ambiguous_arguments_keep_their_values_with_a_warning():
    result = from_yaml(HEAD + "args:\n- no\n- off\n- 0644\n- 'no'")
    assert fields(result)[0]["args"] == [False, False, 420, "no"]
    assert [note.place for note in result.notes] == ["f:4", "f:5", "f:6"]
    assert result.notes[2].reason == '0644 is read as 420. If it is text, use quotes: "0644"'


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: b", "f:3: the key 'name' is given twice.*dash"),
        ("x: */5 * * * *", "f:3: .*quotes"),
        ("x: @yearly", "f:3: .*quotes"),
        ("x: {{task}}", "f:3: .*quotes"),
        ("x: .nan", "f:3: JSON has no such value"),
        ("x: &x [*x]", "f:3: .*its own anchor"),
        pytest.param("x: " + "[" * 1000, "limit of 100 levels", id="nested"),
        pytest.param(ALIASES, "limit of 1,000,000 values", id="aliases"),
        pytest.param('y: "\\ud83d\\ude00"\n' + ALIASES, "limit of 1,000,000 values", id="aliases that libyaml misses"),
        pytest.param("name: b\n---\n" + ALIASES, "limit of 1,000,000 values", id="limits come first"),
    ],
)
def test_unusable_yaml_is_refused_with_its_cause(text, message):
    with pytest.raises(CliError, match=message):
        from_yaml(HEAD + text)


def test_a_mounted_config_map_is_read_once_and_ignored_files_are_named(tmp_path):
    (tmp_path / "..2030").mkdir()
    (tmp_path / "..2030/a.YML").write_text(HEAD)
    (tmp_path / "..data").symlink_to("..2030")
    (tmp_path / "a.YML").symlink_to("..data/a.YML")
    (tmp_path / "b.json").touch()
    result = yaml_tasks.read(tmp_path)
    assert (fields(result), [note.place for note in result.notes]) == ([TASK], [str(tmp_path / "b.json")])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_a_mark_and_other_line_ends_give_the_same_text(encoding, end):
    text = "# Ménage\n@daily x\n"
    assert text_files.read(io.BytesIO(text.replace("\n", end).encode(encoding))) == text


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-32", "cp1252"])
def test_a_file_in_another_encoding_is_refused(encoding):
    with pytest.raises(text_files.Unreadable, match="Save it as UTF-8"):
        text_files.read(io.BytesIO("@daily x\n# Ménage\n".encode(encoding)))


def test_the_refusal_names_the_line_with_another_encoding():
    with pytest.raises(text_files.Unreadable, match="line 2 is not UTF-8"):
        text_files.read(io.BytesIO(b"\xef\xbb\xbf#\n\xe9"))


def test_a_stray_byte_in_a_comment_of_the_settings_survives_a_change(tmp_path):
    stored = b"# B\xfcro\nPORT=8001 # f\xfcr uns\n"
    settings_file.path(tmp_path).write_bytes(stored)
    settings_file.update(tmp_path, {"PUNCTUAL_SHELL": "on"})
    assert settings_file.read(tmp_path) == {"PORT": "8001", "PUNCTUAL_SHELL": "on"}
    assert settings_file.path(tmp_path).read_bytes().startswith(stored)


@pytest.mark.parametrize("stored", [b"# a\nPASSWORD=B\xfcro\n", "PORT=8001\n".encode("utf-16")])
def test_a_setting_in_another_encoding_is_refused(tmp_path, stored):
    settings_file.path(tmp_path).write_bytes(stored)
    with pytest.raises(StartError, match="Save it as UTF-8"):
        settings_file.read(tmp_path)


def test_a_byte_order_mark_is_no_part_of_a_secret_or_key(tmp_path):
    (path := tmp_path / "key").write_text("abc\r\n", encoding="utf-8-sig")
    environ = {"PUNCTUAL_KEY_FILE": str(path)}
    assert read_setting("PUNCTUAL_KEY", environ) == _http._key(environ) == "abc"


def test_large_input_is_refused_with_the_limit(tmp_path):
    with (tmp_path / "big").open("wb") as file:
        file.truncate(text_files.MAX_BYTES + 1)
    with pytest.raises(CliError, match="limit of 256 MiB"):
        param_types.read_text(file.name)
    with pytest.raises(text_files.Unreadable, match="limit of 1 MiB"):
        text_files.read(io.BytesIO(b"xx" * text_files.MIB), max_bytes=text_files.MIB)


def test_duplicate_json_keys_are_refused():
    [problem] = conversion.from_json("f", '{"name": "a", "name": "b"}').problems
    assert str(problem) == "f:1: invalid JSON: the key 'name' is given twice"


def test_users_in_a_crontab_are_reported():
    assert "--system" in crontab.convert("@daily postgres echo vacuum").problems[0].reason
    assert "--system" in crontab.convert("@daily shop-user /srv/clean").notes[0].reason


def from_dump(task, schedule=None, model="periodictask"):
    rows = {"crontabschedule": schedule or {}, model: {"name": "a", "task": "t", "crontab": 1} | task}
    objects = [{"model": f"django_celery_beat.{name}", "pk": 1, "fields": row} for name, row in rows.items()]
    return django_celery_beat.convert(objects, now=datetime(2030, 1, 1, tzinfo=UTC), timezone="UTC")


def test_incomplete_dumps_are_explained():
    assert str(from_dump({"name": None}).problems[0]) == "periodic task 1: it has no name"
    assert "schedule 2 is not in the file" in from_dump({"crontab": 2}).problems[0].reason
    assert "no periodic tasks" in from_dump({}, model="other").problems[0].reason
    assert "queue" not in fields(from_dump({"queue": ""}))[0]


@pytest.mark.slow
@unchecked
@given(
    st.dictionaries(
        st.sampled_from(["name", "args", "crontab", "clocked", "expires", "description"]), VALUES, max_size=2
    ),
    st.dictionaries(st.sampled_from(["minute", "day_of_week", "timezone"]), VALUES, max_size=1),
)
def test_any_entry_of_a_dump_is_converted_or_reported(task, schedule):
    result = from_dump(task, schedule)
    assert len([*result.drafts, *result.problems, *result.notes]) == 1


@unchecked
@given(VALUES)
def test_any_value_survives_each_format(value):
    task = TASK | {"args": [value]}
    assert fields(from_yaml(yaml.safe_dump([task]))) == [task]
    line = clean_json(json.dumps(task, ensure_ascii=False))
    assert not {"\x7f", "\x9b", "\u202e"} & set(line)
    assert fields(conversion.from_json("f", f"{line}\n{line}")) == [task, task]
    for document in (task, [task]):
        assert fields(conversion.from_json("f", json.dumps(document, indent=2))) == [task]


PIECES = [
    *"[]{},\"'\n\t?|=1\x01",
    ": ",
    "- ",
    "&a ",
    "*a ",
    "<<: ",
    "!!int ",
    "!!bool ",
    "!!omap ",
    "0x_",
    r'"\Uffffffff"',
]


@pytest.mark.slow
@settings(unchecked, max_examples=400)
@given(st.lists(st.sampled_from(PIECES), max_size=8).map("".join))
def test_any_text_gives_tasks_or_a_message_with_its_place(text):
    for read in (
        lambda: from_yaml(f"{HEAD}args: {text}"),
        lambda: conversion.from_json("f", f'{{"name": "a", "args": {text}}}'),
    ):
        try:
            result = read()
            places = [each.place for each in (*result.drafts, *result.problems)]
        except CliError as exc:
            places = [str(exc)]
        assert places[0].startswith(("f:", "f, task"))


@pytest.mark.parametrize(("raw", "command"), [(b"# Jobs\r@daily a\r\n", "a"), (b"@daily tr -d '\r'\n", "tr -d '\r'")])
def test_a_carriage_return_ends_a_comment_but_may_be_part_of_a_command(raw, command):
    [task] = fields(crontab.convert(text_files.read(io.BytesIO(raw))))
    assert task["kwargs"]["argv"][2] == command
