"""The values that a follower reads of its predecessor's result."""

import copy
import json
from dataclasses import replace

import pytest

from app.arguments import causes, placeholders
from app.tasks.checks import advice as task_advice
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
        (CUT_COMMAND | {"stderr": "slow\n"}, ".stderr:whole", "slow"),
        (CUT_COMMAND | {"stderr": "slow\n"}, ".stderr", "slow"),
        ({"stdout:whole": "a", "stdout": "b"}, ".stdout:whole", "a"),
        (COMMAND | {"stdout": "a\nb\r\n\n"}, ".stdout", "a\nb"),
        (COMMAND | {"stdout": '\ufeff{"id": 42}\n'}, ".stdout.id", "42"),
        ({"stdout": "a\n", "body": "b", "body_truncated": True}, ".body", "b"),
        (RESPONSE | {"body": '{"id": 4, "name": "M\ufffdller"}'}, ".body.id", "4"),
        (RESPONSE | {"body": '{"name": "\\ufffd"}'}, ".body.name", "\ufffd"),
        ({"truncated": True, "rows": 3}, ".rows", "3"),
    ],
)
def test_a_placeholder_gets_the_whole_value(result, path, text):
    assert causes.value(f"caused_by.result{path}", cause(result), pytest.fail) == text


@pytest.mark.parametrize(
    ("result", "path", "message"),
    [
        (CUT_RESPONSE, ".body", "16,384 characters of a response's body"),
        (CUT_RESPONSE, ".body.id", "16,384 characters of a response's body"),
        (CUT_RESPONSE, "", "16,384 characters of a response's body"),
        (CUT_COMMAND, ".stdout:whole", "16,384 characters of a command's stdout"),
        (CUT_COMMAND, ".stdout.id", "16,384 characters of a command's stdout"),
        (COMMAND | {"stderr_truncated": True}, ".stderr:whole", "16,384 characters of a command's stderr"),
        (CUT_RESULT, "", "64 KiB"),
        (CUT_RESULT, ".0", "64 KiB"),
        (CUT_RESULT, ".size", "64 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers", "8 KiB"),
        (RESPONSE | {"headers_truncated": True}, ".headers.etag", "8 KiB"),
        (RESPONSE | {"body": '{"name": "M\ufffdller"}'}, ".body.name", "bytes that are no text"),
        (COMMAND | {"stdout": "a.csv\u2400b.csv\u2400"}, ".stdout:whole", "bytes that are no text"),
        (RESPONSE | {"body": "<html>"}, ".body.id", "is not JSON"),
        (RESPONSE | {"body": '{"id": 4}'}, ".body.id.0", "lacks '0'"),
    ],
)
def test_a_placeholder_without_a_whole_value_names_the_cause(result, path, message):
    with pytest.raises(ValueError, match=message):
        causes.value(f"caused_by.result{path}", cause(result))


@pytest.mark.parametrize(
    ("result", "path", "text", "reason"),
    [
        (CUT_COMMAND, ".stdout", "1\n… 9 bytes left out …\n9", "16,384 characters"),
        (CUT_COMMAND, "", json.dumps(CUT_COMMAND, ensure_ascii=False), "16,384 characters"),
        (COMMAND | {"stderr": "M\ufffdller\n"}, ".stderr", "M\ufffdller", "bytes that are no text"),
    ],
)
def test_a_placeholder_gets_the_excerpt_of_an_output_with_a_warning(result, path, text, reason, caplog):
    warnings = []
    assert causes.value(f"caused_by.result{path}", cause(result), warnings.append) == text
    [warning] = warnings
    assert reason in warning
    assert not caplog.records


def test_a_whole_output_cannot_add_parts_to_the_path_of_a_url():
    run = replace(placeholders.SAMPLE_RUN, task_id="1", caused_by=cause(COMMAND | {"stdout": "../a"}))
    filled = placeholders.fill("http.request", {"url": "https://example.com/{{caused_by.result.stdout:whole}}"}, run)
    assert filled == {"url": "https://example.com/..%2Fa"}


@pytest.mark.parametrize("result", [CUT_RESULT, CUT_RESPONSE, CUT_COMMAND])
@pytest.mark.parametrize(
    "read",
    [
        json.dumps,
        dict,
        copy.deepcopy,
        lambda result: [result.get(key) for key in result],
        lambda each: [*each.values()],
    ],
)
def test_a_function_gets_a_cut_result_with_its_flags_and_one_warning(result, read, caplog):
    given = cause(result).result
    assert read(given) == read(given) == read(result)
    [message] = caplog.messages
    assert "result of extract is incomplete" in message


def test_a_function_that_reads_whole_parts_or_asks_for_the_excerpt_gets_no_warning(caplog):
    result = cause(CUT_COMMAND).result
    assert (result["code"], result.excerpt("stdout")) == (0, CUT_COMMAND["stdout"])
    assert not caplog.records


@pytest.mark.parametrize(
    ("written", "warns"),
    [
        ("caused_by.result.stdout", True),
        ("json:caused_by.result.stderr", True),
        ("caused_by.result.stdout:whole", False),
        ("caused_by.result.stdout.id", False),
        ("literal:caused_by.result.stdout", False),
    ],
)
def test_saving_a_placeholder_that_may_be_an_excerpt_warns(written, warns):
    warnings = task_advice.warnings("shell.run", [], {"argv": ["echo", f"{{{{{written}}}}}"]}, {"type": "after"})
    assert [f"{{{{{written}:whole}}}}" in each for each in warnings] == [True] * warns


def test_saving_a_misspelt_suffix_warns():
    kwargs = {"argv": ["echo", "{{caused_by.result.stdout:hole}}"]}
    [warning] = task_advice.warnings("shell.run", [], kwargs, {"type": "after"})
    assert "{{caused_by.result.stdout:whole}}" in warning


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
    warnings = task_advice.warnings("shell.run", [], {"argv": ["echo", f"{{{{{written}}}}}"]}, {"type": "after"})
    assert warnings == [f"{{{{{written}}}}} is sent as text. For the placeholder, write {{{{{meant}}}}}."]


def test_other_braces_get_no_warning():
    kwargs = {"argv": ["echo", "{{caused_by.result.id}} {{.Names}} {{ user.name }} {{created_by}}"]}
    assert task_advice.warnings("shell.run", [], kwargs, {"type": "after"}) == []
