"""The values that a follower reads of its predecessor's result."""

import copy
import json
import logging
import pickle
import pprint
from dataclasses import asdict, replace

import pytest
from celery.utils.saferepr import saferepr

from app.arguments import causes, placeholders
from app.tasks.warnings import advice as task_advice
from punctual import PermanentFailure, context
from punctual.execution import results

RESPONSE = {"status": 200, "headers": {"content-type": "text/csv"}, "body": ""}
COMMAND = {"code": 0, "stdout": "", "stdout_truncated": False, "stderr": "", "stderr_truncated": False}
CUT_RESPONSE = RESPONSE | {"body": '{"id": 42, "rows": [', "body_truncated": True}
CUT_COMMAND = COMMAND | {"stdout": "1\n… 9 bytes left out …\n9\n", "stdout_truncated": True}
CUT_RESULT = json.loads(results.truncate(json.dumps(["row"] * 20_000)))


def cause(result):
    return context.decode_cause(json.dumps({"id": "1", "task_name": "extract", "state": "succeeded", "result": result}))


@pytest.mark.parametrize(
    ("result", "path", "text"),
    [
        (RESPONSE | {"body": '{"price": 10.50}'}, ".body.price", "10.50"),
        (RESPONSE | {"body": '{"a": [0.12345678901234567890, 1E3]}'}, ".body.a", "[0.12345678901234567890, 1E3]"),
        (RESPONSE | {"body": '{"a": {"b": "é\\"", "c": null}}'}, ".body.a", '{"b": "é\\"", "c": null}'),
        (RESPONSE | {"body": "line\n"}, ".body", "line\n"),
        (RESPONSE, ".headers.Content-Type", "text/csv"),
        (RESPONSE | {"headers_truncated": True}, ".headers.Content-Type", "text/csv"),
        (CUT_RESPONSE, ".status", "200"),
        (CUT_COMMAND, ".code", "0"),
        ({"export": CUT_COMMAND}, ".export.code", "0"),
        ({"export": COMMAND | {"stdout": "a", "stdout_truncated": True}}, ".export.stdout:excerpt", "a"),
        (CUT_COMMAND | {"stderr": "slow\n"}, ".stderr:whole", "slow"),
        ({"truncated": True, "size": 9, "start": "["}, ":excerpt", '{"truncated": true, "size": 9, "start": "["}'),
        (CUT_COMMAND | {"stderr": "slow\n"}, ".stderr", "slow"),
        ({"stdout:whole": "a", "stdout": "b"}, ".stdout:whole", "a"),
        (COMMAND | {"stdout": "a\nb\r\n\n"}, ".stdout", "a\nb"),
        (COMMAND | {"stdout": '\ufeff{"id": 42}\n'}, ".stdout.id", "42"),
        ({"stdout": "a\n", "body": "b", "body_truncated": True}, ".body", "b"),
        (RESPONSE | {"body": '{"id": 4, "name": "M\ufffdller"}'}, ".body.id", "4"),
        (RESPONSE | {"body": '{"name": "\\ufffd"}'}, ".body.name", "\ufffd"),
        ({"truncated": True, "rows": 3}, ".rows", "3"),
        (COMMAND | {"stdout": "a\n"}, ".stdout:excerpt", "a"),
        (COMMAND, "", json.dumps(COMMAND)),
    ],
)
def test_a_placeholder_gets_the_whole_value(result, path, text):
    assert causes.value(f"caused_by.result{path}", cause(result)) == text


@pytest.mark.parametrize(
    ("result", "path", "message"),
    [
        (CUT_RESPONSE, ".body", "16,384 characters of a response's body"),
        (CUT_RESPONSE, ".body.id", "16,384 characters of a response's body"),
        (CUT_RESPONSE, "", "16,384 characters of a response's body"),
        (CUT_COMMAND, ".stdout", "stdout.*write {{caused_by.result.stdout:excerpt}}"),
        (CUT_COMMAND, ".stdout:whole", "stdout.*write {{caused_by.result.stdout:excerpt}}"),
        (CUT_COMMAND, "", "stdout.*write {{caused_by.result.stdout:excerpt}}"),
        (CUT_COMMAND, ".stdout.id:excerpt", "16,384 characters of a command's stdout"),
        (CUT_RESULT, ".stdout:excerpt", "64 KiB"),
        (COMMAND | {"stderr": "M\ufffdller"}, ".stderr", "no text.*write {{caused_by.result.stderr:excerpt}}"),
        (CUT_COMMAND, ".stdout.id", "16,384 characters of a command's stdout"),
        (COMMAND | {"stderr_truncated": True}, ".stderr:whole", "16,384 characters of a command's stderr"),
        (CUT_RESULT, "", "64 KiB"),
        (CUT_RESULT, ".0", "64 KiB"),
        ({"export": CUT_COMMAND}, ".export.stdout", "16,384 characters of a command's stdout"),
        (CUT_RESULT, ".size", "64 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers", "8 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers.etag", "8 KiB"),
        (RESPONSE | {"body": '{"name": "M\ufffdller"}'}, ".body.name", "bytes that are no text"),
        (COMMAND | {"stdout": "a.csv\u2400b.csv\u2400"}, ".stdout:whole", "bytes that are no text"),
    ],
)
def test_a_placeholder_without_a_whole_value_fails_for_good_and_names_the_cause(result, path, message):
    with pytest.raises(PermanentFailure, match=message):
        causes.value(f"caused_by.result{path}", cause(result))


@pytest.mark.parametrize(
    ("result", "path", "message"),
    [
        (RESPONSE | {"body": "<html>"}, ".body.id", "is not JSON"),
        (RESPONSE | {"body": '{"id": 4}'}, ".body.id.0", "lacks '0'"),
        (COMMAND, ".stdout:exerpt", "lacks 'stdout:exerpt'"),
    ],
)
def test_a_placeholder_of_a_missing_part_names_it(result, path, message):
    with pytest.raises(ValueError, match=message):
        causes.value(f"caused_by.result{path}", cause(result))


@pytest.mark.parametrize(
    ("result", "part", "text"),
    [
        (CUT_COMMAND, "stdout", "1\n… 9 bytes left out …\n9"),
        (COMMAND | {"stderr": "M\ufffdller\n"}, "stderr", "M\ufffdller"),
        (CUT_RESPONSE, "body", CUT_RESPONSE["body"]),
    ],
)
def test_a_placeholder_gets_the_excerpt_that_it_asks_for(result, part, text):
    assert causes.value(f"caused_by.result.{part}:excerpt", cause(result)) == text


def test_the_url_of_a_run_that_has_read_a_cut_part_is_shown_as_written():
    run = replace(placeholders.SAMPLE_RUN, task_id="1", caused_by=cause(CUT_COMMAND))
    url = "https://example.com/{{caused_by.result.stdout}}"
    assert placeholders.fill_masked(url, run) == url


def test_a_whole_output_cannot_add_parts_to_the_path_of_a_url():
    run = replace(placeholders.SAMPLE_RUN, task_id="1", caused_by=cause(COMMAND | {"stdout": "../a"}))
    filled = placeholders.fill("http.request", {"url": "https://example.com/{{caused_by.result.stdout:whole}}"}, run)
    assert filled == {"url": "https://example.com/..%2Fa"}


READINGS = {
    "index": lambda result, key: result[key],
    "get": lambda result, key: result.get(key, []),
    "pop": lambda result, key: result.pop(key),
    "setdefault": lambda result, key: result.setdefault(key, []),
    "popitem": lambda result, _: result.popitem(),
    "items": lambda result, _: [*result.items()],
    "values": lambda result, _: [*result.values()],
    "loop": lambda result, _: [result[key] for key in result],
    "dict": lambda result, _: dict(result),
    "unpacking": lambda result, _: {**result},
    "left union": lambda result, _: result | {},
    "right union": lambda result, _: {} | result,
    "format": lambda result, key: f"{{{key}}}".format_map(result),
    "copy": lambda result, key: result.copy()[key],
    "shallow copy": lambda result, key: copy.copy(result)[key],
    "deep copy": lambda result, key: copy.deepcopy(result)[key],
    "pickle": lambda result, key: pickle.loads(pickle.dumps(result))[key],
    "after a change": lambda result, key: result.update(day=1) or result[key],
}
CUTS = [
    (CUT_RESULT, "start", "truncated"),
    (CUT_RESPONSE, "body", "body_truncated"),
    (CUT_COMMAND, "stdout", "stdout_truncated"),
]


@pytest.mark.parametrize(("result", "key", "flag"), CUTS)
@pytest.mark.parametrize("read", READINGS.values(), ids=READINGS)
def test_a_function_reads_a_cut_part_only_after_its_flag(result, key, flag, read):
    given = cause(result).result
    for _ in range(2):
        with pytest.raises(PermanentFailure, match=f"result of extract is incomplete.*'{flag}'"):
            read(given, key)
    assert given.get(flag)
    assert read(given, key) == read(dict(result), key)


@pytest.mark.parametrize(("result", "key"), [(COMMAND, "stdout"), (RESPONSE, "body"), ({"rows": [1]}, "rows")])
@pytest.mark.parametrize("read", READINGS.values(), ids=READINGS)
def test_a_function_reads_a_whole_result_in_any_way(result, key, read):
    assert read(cause(result).result, key) == read(dict(result), key)


def test_a_whole_result_is_pickled_as_a_plain_dictionary():
    assert b"punctual" not in pickle.dumps(cause(COMMAND).result)


@pytest.mark.parametrize(
    "read",
    [len, list, reversed, lambda rows: rows.keys(), lambda rows: "a" in rows, lambda rows: rows[:5]],
)
def test_the_note_for_a_large_result_does_not_pass_for_that_result(read):
    with pytest.raises(PermanentFailure, match="64 KiB"):
        read(cause(CUT_RESULT).result)


def test_a_flag_counts_only_for_its_own_part():
    result = cause(CUT_COMMAND | {"stderr_truncated": True}).result
    assert ("stderr_truncated" in result, result["stderr"], result.get("truncated")) == (True, "", None)
    with pytest.raises(PermanentFailure, match=r"result.excerpt\('stdout'\)"):
        result["stdout"]


def test_a_function_reads_the_keys_and_the_whole_parts_beside_a_cut_part():
    result = cause(CUT_COMMAND).result
    assert (result["code"], result["stderr"], "stdout" in result) == (0, "", True)
    assert (list(result), len(result)) == (list(COMMAND), len(COMMAND))


@pytest.mark.parametrize(
    ("result", "key"), [(CUT_COMMAND, "stdout"), (COMMAND, "stdout"), (RESPONSE, "body"), (CUT_RESULT, "start")]
)
def test_a_function_gets_the_excerpt_whether_or_not_the_part_was_cut(result, key):
    assert cause(result).result.excerpt(key) == result[key]


@pytest.mark.parametrize(("result", "key", "_flag"), CUTS)
@pytest.mark.parametrize(
    "show",
    [
        bool,
        str,
        json.dumps,
        pprint.pformat,
        saferepr,
        lambda result: json.dumps(result, indent=2, sort_keys=True),
        lambda result: results.encode(replace(cause(None), result=result)),
        lambda result: str(asdict(replace(cause(None), result=result))),
        lambda result: logging.LogRecord("job", logging.INFO, "", 0, "got %s", (result,), None).getMessage(),
    ],
)
def test_a_cut_result_can_be_logged_and_returned_with_its_flags(result, key, _flag, show):
    given = cause(result).result
    assert show(given) == show(result)
    with pytest.raises(PermanentFailure):
        given[key]


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("caused_by.task_name", "caused_by.task"),
        ("caused_by.id", "caused_by.run"),
        ("caused_by.error.message", "caused_by.error"),
        (" caused_by.result ", "caused_by.result"),
        ("causedby.reslt.Rows", "caused_by.result.Rows"),
        ("cuased_by.result", "caused_by.result"),
        ("caused_by.stdout", "caused_by.result.stdout"),
        ("caused_by.result['files'][0]", "caused_by.result.files.0"),
        ("url:caused_by.id", "url:caused_by.run"),
        ("caused_by", "caused_by.result"),
    ],
)
def test_a_misspelt_placeholder_gets_a_warning(written, meant):
    warnings = task_advice.warnings("shell.run", [], {"argv": ["echo", f"{{{{{written}}}}}"]})
    assert warnings == [f"{{{{{written}}}}} is sent as text. For the placeholder, write {{{{{meant}}}}}."]


def test_other_braces_get_no_warning():
    kwargs = {"argv": ["echo", "{{caused_by.result.id}} {{.Names}} {{ user.name }} {{created_by}}"]}
    assert task_advice.warnings("shell.run", [], kwargs) == []


def test_a_function_cannot_read_a_cut_result_inside_another_result():
    result = cause({"export": CUT_COMMAND, "pages": [CUT_RESULT]}).result
    with pytest.raises(PermanentFailure, match="stdout"):
        result["export"]["stdout"]
    with pytest.raises(PermanentFailure, match="64 KiB"):
        result["pages"][0].get("rows", [])
    assert json.loads(json.dumps(result)) == {"export": CUT_COMMAND, "pages": [CUT_RESULT]}


@pytest.mark.parametrize("path", ["", ".pages", ".pages.0"])
def test_a_placeholder_fails_if_its_value_contains_a_cut_result(path):
    with pytest.raises(PermanentFailure, match="64 KiB"):
        causes.value(f"caused_by.result{path}", cause({"pages": [CUT_RESULT]}))


@pytest.mark.parametrize("to_text", [str, "Report: {}".format])
def test_a_cut_text_cannot_be_read_as_text(to_text):
    result = cause({"truncated": True, "size": 99_999, "start": '"line 1'}).result
    with pytest.raises(PermanentFailure, match="64 KiB"):
        to_text(result)
    assert result.excerpt()["start"] == '"line 1'
