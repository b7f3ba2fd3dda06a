"""The values that a follower reads of its predecessor's result."""

import json

import pytest

from app.arguments import causes
from app.tasks.checks import near_misses
from punctual import context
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
        (COMMAND | {"stdout": "a\nb\r\n\n"}, ".stdout", "a\nb"),
        (COMMAND | {"stdout": '\ufeff{"id": 42}\n'}, ".stdout.id", "42"),
        ({"stdout": "a\n", "body": "b", "body_truncated": True}, ".body", "b"),
        (RESPONSE | {"body": '{"id": 4, "name": "M\ufffdller"}'}, ".body.id", "4"),
        (RESPONSE | {"body": '{"name": "\\ufffd"}'}, ".body.name", "\ufffd"),
        ({"truncated": True, "rows": 3}, ".rows", "3"),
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
        (CUT_COMMAND, ".stdout", "16,384 characters of a command's stdout"),
        (CUT_RESULT, "", "64 KiB"),
        (CUT_RESULT, ".0", "64 KiB"),
        (CUT_RESULT, ".size", "64 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers", "8 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers.etag", "8 KiB"),
        (RESPONSE | {"body": '{"name": "M\ufffdller"}'}, ".body.name", "bytes that are no text"),
        (COMMAND | {"stdout": "a.csv\u2400b.csv\u2400"}, ".stdout", "bytes that are no text"),
        (RESPONSE | {"body": "<html>"}, ".body.id", "is not JSON"),
        (RESPONSE | {"body": '{"id": 4}'}, ".body.id.0", "lacks '0'"),
    ],
)
def test_a_placeholder_without_a_whole_value_names_the_cause(result, path, message):
    with pytest.raises(ValueError, match=message):
        causes.value(f"caused_by.result{path}", cause(result))


@pytest.mark.parametrize("read", [len, list, lambda result: result[0], lambda result: result.get("rows")])
def test_a_function_cannot_take_the_note_about_a_large_result_for_its_data(read):
    result = cause(CUT_RESULT).result
    assert result.get("truncated")
    with pytest.raises(ValueError, match=r"result of extract is incomplete.*64 KiB"):
        read(result)


@pytest.mark.parametrize("result", [CUT_RESULT, CUT_RESPONSE])
@pytest.mark.parametrize(
    "read",
    [
        json.dumps,
        dict,
        lambda result: {**result},
        lambda result: result.copy(),
        lambda result: result.items(),
        lambda result: result.values(),
        lambda result: result.pop("body", None),
        lambda result: "body" in result and result["body"],
    ],
)
def test_a_function_cannot_pass_a_cut_result_on_as_a_whole(result, read):
    with pytest.raises(ValueError, match="result of extract is incomplete"):
        read(cause(result).result)


def test_a_function_reads_a_cut_output_only_on_purpose():
    result = cause(CUT_COMMAND).result
    assert (result["code"], result.excerpt("stdout")) == (0, CUT_COMMAND["stdout"])
    with pytest.raises(ValueError, match="16,384"):
        result["stdout"]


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
    warnings = near_misses.warnings("shell.run", [], {"argv": ["echo", f"{{{{{written}}}}}"]}, {"type": "after"})
    assert warnings == [f"{{{{{written}}}}} is sent as text. For the placeholder, write {{{{{meant}}}}}."]


def test_other_braces_get_no_warning():
    kwargs = {"argv": ["echo", "{{caused_by.result.id}} {{.Names}} {{ user.name }} {{created_by}}"]}
    assert near_misses.warnings("shell.run", [], kwargs, {"type": "after"}) == []
