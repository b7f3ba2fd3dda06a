"""The recorder in its own process, called in the same way as by `http.request`."""

import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from urllib.parse import urlsplit

import pytest

from drill import recorder


@pytest.fixture
def recorder_process(tmp_path):
    with recorder.running(tmp_path / "starts.jsonl") as process:
        yield process


def post(url, body, **headers):
    address = urlsplit(url)
    connection = http.client.HTTPConnection(address.hostname, address.port, timeout=5)
    try:
        connection.request("POST", "/", json.dumps(body), {name.replace("_", "-"): v for name, v in headers.items()})
        answer = connection.getresponse()
        answer.read()
        return answer.status
    finally:
        connection.close()


def test_a_start_is_written_before_the_answer_is_sent(recorder_process):
    before = datetime.now(UTC)
    assert post(recorder_process.url, {"task": "a"}, Idempotency_Key="r1") == 200
    [start] = recorder_process.starts()
    assert (start.task, start.run) == ("a", "r1")
    assert before <= start.at <= datetime.now(UTC)


@pytest.mark.parametrize("body", [{"other": 1}, [], "text", None])
def test_a_request_without_a_task_is_rejected_and_not_recorded(recorder_process, body):
    assert post(recorder_process.url, body, Idempotency_Key="r1") == 400
    assert recorder_process.starts() == []


def test_a_request_without_a_run_is_rejected_and_not_recorded(recorder_process):
    assert post(recorder_process.url, {"task": "a"}) == 400
    assert recorder_process.starts() == []


def test_a_connection_can_be_used_for_several_requests(recorder_process):
    address = urlsplit(recorder_process.url)
    connection = http.client.HTTPConnection(address.hostname, address.port, timeout=5)
    for number in range(3):
        connection.request("POST", "/", b'{"task": "a"}', {"Idempotency-Key": str(number)})
        connection.getresponse().read()
    connection.close()
    assert [start.run for start in recorder_process.starts()] == ["0", "1", "2"]


def test_the_recorder_loses_no_start_of_concurrent_calls(recorder_process):
    runs = {str(number) for number in range(200)}
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda run: post(recorder_process.url, {"task": "a"}, Idempotency_Key=run), runs)) == {200}
    assert {start.run for start in recorder_process.starts()} == runs


def test_a_new_recorder_appends_to_the_file_of_an_earlier_one(tmp_path):
    path = tmp_path / "starts.jsonl"
    for run in ("r1", "r2"):
        with recorder.running(path) as process:
            post(process.url, {"task": "a"}, Idempotency_Key=run)
    assert [start.run for start in recorder.read(path)] == ["r1", "r2"]


def test_an_incomplete_last_line_is_ignored(tmp_path):
    path = tmp_path / "starts.jsonl"
    path.write_text('{"at": 1.5, "run": "r", "task": "a"}\n{"at": 2.5, "ru')
    assert [start.run for start in recorder.read(path)] == ["r"]


def test_a_recorder_that_cannot_start_raises_an_error(tmp_path):
    with pytest.raises(RuntimeError, match="did not start"), recorder.running(tmp_path / "no" / "folder"):
        pass
