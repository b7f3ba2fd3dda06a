"""The command line with prepared responses, for situations that a test cannot create with the real server."""

import hashlib
import json
from datetime import UTC, datetime, timedelta

import pytest

RUN = "01935f3a-0000-7000-8000-000000000001"
KEY = "a-key-for-these-tests"
BUSY = {"code": "limited", "status": 429, "message": "Too many requests.", "errors": {}}
AWAY = {"code": "unavailable", "status": 503, "message": "Service temporarily unavailable.", "errors": {}}
EMPTY = {"items": [], "next": None}
YESTERDAY = f"{datetime.now(UTC) - timedelta(days=1):%Y-%m-%d}"


@pytest.fixture
def punctual(scripted):
    return scripted


def test_the_command_waits_for_as_long_as_a_busy_server_asks(punctual, recorded_sleeps, caplog):
    busy = (429, BUSY, {"Retry-After": "7"})
    result = punctual({"GET /tasks": [busy, (503, AWAY, {}), EMPTY]}, "tasks", "list", "--json")
    assert result.stdout == "[]\n"
    assert recorded_sleeps == [7.0, 2.0]
    assert "asked to wait, retrying in 7 s" in caplog.text


def test_a_repeated_post_has_the_same_idempotency_key_and_each_post_has_its_own(punctual, recorded_sleeps):
    answers = {f"POST /runs/{RUN}/cancel": [(503, AWAY, {"Retry-After": "1"}), {"id": "1"}]}
    sent = punctual(answers, "runs", "cancel", RUN).script.requests
    keys = [request["headers"]["Idempotency-Key"] for request in sent]
    assert len(keys) == 2
    assert len(set(keys)) == 1
    assert punctual(answers, "runs", "cancel", RUN).script.requests[0]["headers"]["Idempotency-Key"] not in keys


def test_a_server_that_stays_busy_or_asks_for_a_long_wait_causes_an_error(punctual, recorded_sleeps):
    result = punctual({"GET /tasks": (429, BUSY, {"Retry-After": "1"})}, "tasks", "list", code=1)
    assert result.stderr.splitlines()[-1] == "punctual: Too many requests."
    assert recorded_sleeps == [1.0, 1.0, 1.0]
    assert (
        len(punctual({"GET /tasks": (429, BUSY, {"Retry-After": "900"})}, "tasks", "list", code=1).script.requests) == 1
    )


def test_a_change_is_not_repeated_if_the_first_request_may_have_succeeded(punctual, recorded_sleeps):
    answers = {"GET /tasks/by-name/a": {"id": "1", "name": "a"}, "PATCH /tasks/1": (503, AWAY, {"Retry-After": "1"})}
    punctual(answers, "tasks", "change", "a", "--set", "priority=1", code=1)
    assert recorded_sleeps == []
    # this response means that nothing was changed
    busy = answers | {"PATCH /tasks/1": [(429, BUSY, {"Retry-After": "1"}), {"id": "1"}]}
    sent = punctual(busy, "tasks", "change", "a", "--set", "priority=1", "--if-version", "3").script.of("/tasks/1")
    assert recorded_sleeps == [1.0]
    assert [request["headers"]["If-Match"] for request in sent] == ['"3"', '"3"']


def test_the_command_sends_if_match_if_the_server_requires_it(punctual):
    answers = {"GET /tasks/by-name/a": {"id": "1", "name": "a"}, "DELETE /tasks/1": (204, "", {})}
    answers |= {f"POST /tasks/1/{action}": {"id": "1"} for action in ("pause", "resume")}
    answers |= {f"POST /runs/{RUN}/{action}": {"id": "1"} for action in ("cancel", "retry")}
    for words in (["tasks", "delete", "a"], ["tasks", "pause", "a"], ["tasks", "resume", "a"]):
        assert punctual(answers, *words).script.requests[-1]["headers"]["If-Match"] == "*"
    for action in ("cancel", "retry"):
        assert punctual(answers, "runs", action, RUN).script.requests[-1]["headers"]["If-Match"] == "*"


@pytest.mark.parametrize("answer", [(200, "<html>", {}), (404, "<html>", {}), (200, {"hello": 1}, {}), (302, "", {})])
def test_a_response_from_another_program_is_reported_as_not_the_api(punctual, answer):
    result = punctual({"GET /tasks": answer}, "tasks", "list", code=1)
    assert "not from Punctual's API" in result.stderr
    assert result.stderr.count("\n") == 1


def test_control_characters_in_responses_do_not_reach_the_terminal(punctual):
    problem = {"code": "x", "status": 409, "message": "\x1b]0;bad\x07\nline", "errors": {}}
    result = punctual({f"POST /runs/{RUN}/retry": (409, problem, {})}, "runs", "retry", RUN, code=1)
    assert result.stderr == "punctual: \\x1b]0;bad\\x07 line\n"


def test_only_the_new_key_is_printed_to_standard_output(punctual):
    key = {"id": "1", "name": "ci", "role": "editor", "queues": ["a", "b"], "labels": {"team": "x"}, "key": "punc_abc"}
    words = ["keys", "create", "--name", "ci", "--role", "editor", "--queue", "a", "--queue", "b", "--label", "team:x"]
    result = punctual({"POST /keys": (201, key, {})}, *words, "--max-tasks", "5", "--expires", "2027-01-01T00:00:00Z")
    assert result.stdout == "punc_abc\n"
    assert "punc_abc" not in result.stderr
    assert result.script.requests[0]["body"] == {
        "name": "ci",
        "role": "editor",
        "queues": ["a", "b"],
        "labels": {"team": "x"},
        "max_tasks": 5,
        "expires_at": "2027-01-01T00:00:00Z",
    }
    assert "Idempotency-Key" not in result.script.requests[0]["headers"]  # a response with a secret is not stored
    output = punctual({"POST /keys": (201, key, {})}, *words, "--json")
    assert json.loads(output.stdout) == key


def test_keys_are_listed_and_revoked(punctual):
    key = {"id": "1", "name": "ci", "role": "viewer", "queues": None, "labels": {"a": "b"}}
    result = punctual({"GET /keys": [{"items": [key], "next": "x"}, {"items": [key], "next": None}]}, "keys", "list")
    assert len(result.stdout.splitlines()) == 3
    assert [request["query"] for request in result.script.requests] == [{}, {"after": "x"}]
    assert punctual({"DELETE /keys/1": (204, "", {})}, "keys", "revoke", "1").exit_code == 0
    assert "There is nothing here." in punctual({}, "keys", "revoke", "../x", code=1).stderr


def chain(count, day=YESTERDAY):
    """Return a valid audit log, newest entry first."""
    entries, previous = [], "0" * 64
    for position in range(1, count + 1):
        entry = {
            "id": position, "at": f"{day}T08:00:00.000Z", "actor": "k", "actor_name": "Zoë", "via": "rest",
            "address": None, "action": "task.change", "subject": "task", "subject_id": "t", "subject_name": "a",
            "before": {"jitter": 1.5}, "after": {"é": [1, None]}, "position": position, "previous": previous,
        }  # fmt: skip
        text = json.dumps(entry, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        previous = hashlib.sha256(text.encode()).hexdigest()
        entries.insert(0, entry | {"hash": previous})
    return entries


def paged(entries):
    """Return responses with the entries on two pages."""
    half = len(entries) // 2
    return [{"items": entries[:half], "next": "x"}, {"items": entries[half:], "next": None}]


def test_a_valid_chain_is_accepted(punctual):
    entries = chain(7)
    young = entries[0] | {"id": 8, "position": None, "previous": None, "hash": None}
    swapped = [young, entries[1], entries[0], *entries[2:]]  # the order of ids may differ from the order in the chain
    result = punctual({"GET /audit": paged(swapped)}, "audit", "verify")
    assert result.stdout == f"7 entries are valid, 1 are not in the chain yet; last hash {entries[0]['hash']}\n"
    verification = json.loads(punctual({"GET /audit": EMPTY}, "audit", "verify", "--json").stdout)
    assert verification == {"first": 1, "good": 0, "head": "0" * 64, "unsealed": 0, "broken": None}


@pytest.mark.parametrize(
    ("spoil", "position", "reason"),
    [
        (lambda entries: entries[4].update(actor_name="Eve"), 3, "its content was changed"),
        (lambda entries: entries.pop(4), 3, "the entry is missing"),
        (lambda entries: entries.pop(6), 1, "the entry is missing"),
        (lambda entries: entries.append(entries[4]), 3, "two entries have this position"),
        (lambda entries: entries[4].update(previous="f" * 64), 3, "it does not contain the hash of the previous entry"),
        (lambda entries: entries[5].update(hash="f" * 64), 2, "its content was changed"),
    ],
)
def test_the_first_invalid_entry_is_named(punctual, spoil, position, reason):
    entries = chain(7)
    spoil(entries)
    result = punctual({"GET /audit": paged(entries)}, "audit", "verify", code=1)
    assert result.stderr == f"punctual: The chain is broken at position {position}: {reason}.\n"
    assert result.stdout.startswith(f"{position if reason.startswith('two') else position - 1} entries are valid")


def test_a_chain_without_its_deleted_oldest_entries_is_valid(punctual):
    entries = chain(7, day="2020-01-01")
    result = punctual({"GET /audit": paged(entries[:5])}, "audit", "verify")
    assert result.stdout.splitlines() == [
        "The log begins at position 3. Older entries were deleted after their retention period.",
        f"5 entries are valid, 0 are not in the chain yet; last hash {entries[0]['hash']}",
    ]


def test_a_gap_that_is_closed_while_the_log_is_read_is_not_an_error(punctual, recorded_sleeps):
    entries = chain(5)
    early = [entries[0], entries[1] | {"position": None, "previous": None, "hash": None}, *entries[2:]]
    result = punctual({"GET /audit": [*paged(early), *paged(entries)]}, "audit", "verify")
    assert result.stdout.startswith("5 entries are valid")
    assert recorded_sleeps == [2.0]


def test_the_audit_log_can_be_filtered(punctual):
    words = ["audit", "list", "--subject", "task", "--subject-id", "t", "--actor", "k", "--limit", "2"]
    result = punctual({"GET /audit": {"items": chain(2), "next": "x"}}, *words)
    assert len(result.stdout.splitlines()) == 3
    parameters = {"subject": "task", "subject_id": "t", "actor": "k", "limit": "2"}
    assert [request["query"] for request in result.script.requests] == [parameters]


def test_a_bulk_operation_asks_for_confirmation_and_continues_until_no_task_is_left(punctual):
    def changes(result):
        return [request for request in result.script.of("/tasks/bulk/pause") if "dry_run" not in request["body"]]

    preview = {"total": 1007, "items": [], "as_of": "2090-01-01T00:00:00.000001+00:00"}
    steps = [preview, {"tasks": 1000, "more": True}, {"tasks": 7, "more": False}, {"total": 0}]
    answers = {"POST /tasks/bulk/pause": steps}
    words = ["tasks", "pause", "--label", "team:billing", "--note", "holidays"]
    result = punctual(answers, *words, stdin="y\n")
    assert "pause every task with label=team:billing (1,007 now)?" in result.stderr
    assert result.stdout.removeprefix(" y\n") == "paused: 1007\n"  # the runner of Click 8.3 echoes the answer there
    sent = changes(result)
    body = {"label": ["team:billing"], "note": "holidays", "as_of": preview["as_of"]}
    assert [request["body"] for request in sent] == [body, body]
    assert len({request["headers"]["Idempotency-Key"] for request in sent}) == 2
    for refusal in ("n\n", ""):
        assert changes(punctual({"POST /tasks/bulk/pause": preview}, *words, stdin=refusal, code=1)) == []


def test_with_yes_there_is_no_confirmation_and_an_error_reports_what_was_done_before(punctual):
    answers = {"POST /tasks/bulk/delete": [{"tasks": 5, "more": True}, (500, {"message": "Wrong."}, {})]}
    result = punctual(answers, "tasks", "delete", "--state", "paused", "--yes", code=1)
    assert result.stderr == "deleted before the error: 5\npunctual: Wrong.\n"
    responses = {"POST /tasks/bulk/resume": {"tasks": 3, "more": False}}
    result = punctual(responses, "tasks", "resume", "--q", "x", "--from", "last", "--yes", "--json")
    assert json.loads(result.stdout) == {"tasks": 3}
    assert result.script.requests[0]["body"] == {"q": "x", "from": "last"}


def test_waiting_for_a_run_uses_the_wait_parameter_of_the_server(punctual):
    waiting, done = {"id": "1", "state": "running"}, {"id": "1", "state": "succeeded"}
    result = punctual({f"GET /runs/{RUN}": [waiting, done]}, "runs", "show", RUN, "--wait", "90", "--json")
    assert json.loads(result.stdout) == done
    assert [request["query"] for request in result.script.requests] == [{"wait": "30"}, {"wait": "30"}]


@pytest.mark.parametrize("words", ["tasks list", "runs list", "audit list", "incidents"])
def test_a_list_needs_one_request_to_report_further_items(punctual, words):
    def list_of(number):
        items = [{"id": str(each)} for each in range(number)]

        def answer(request):
            limit = int(request["query"]["limit"])
            return {"items": items[:limit], "next": "x" if number > limit else None}

        return punctual({f"GET /{words.split()[0]}": answer}, *words.split(), "--json")

    assert list_of(50).stderr == ""
    result = list_of(2000)
    assert len(json.loads(result.stdout)) == 50
    assert result.stderr == "50 of more than 50. --all lists all of them.\n"
    assert [request["query"]["limit"] for request in result.script.requests] == ["51"]


def test_tracebacks_and_output_are_printed_with_their_lines_below_the_fields(punctual):
    error = {
        "type": "ProgramFailed",
        "message": "exit code 2",
        "traceback": "Traceback:\n  File x\nError: \x1b[31mno\n",
        "output": {"code": 2, "stdout": "one\ttwo\nthree\n", "stderr": "only line\n"},
    }
    run = {"id": "1", "state": "failed", "error": error, "attempts": [{"attempt": 1, "error": error}]}
    table, *texts = punctual({f"GET /runs/{RUN}": run}, "runs", "show", RUN).stdout.rstrip("\n").split("\n\n")
    rows = dict(line.split(None, 1) for line in table.splitlines())
    assert rows["error.output.stderr"].strip() == "only line"
    assert rows["attempts.1.attempt"] == "1"
    assert texts == [
        "error.traceback, attempts.1.error.traceback:\nTraceback:\n  File x\nError: \\x1b[31mno",
        "error.output.stdout, attempts.1.error.output.stdout:\none     two\nthree",
    ]


@pytest.mark.parametrize(
    ("state", "wait", "code"),
    [
        ("succeeded", ["--wait"], 0),
        ("succeeded", ["--wait", "5"], 0),
        ("failed", ["--wait"], 3),
        ("failed", ["--wait", "5"], 3),
        ("cancelled", ["--wait"], 3),
        ("skipped", ["--wait"], 3),
        ("running", ["--wait", "0"], 3),
    ],
)
def test_waiting_for_a_run_that_does_not_succeed_gives_exit_code_3(punctual, state, wait, code):
    answers = {
        "GET /tasks/by-name/a": {"id": "1", "name": "a"},
        "POST /tasks/1/run": (202, {"id": RUN, "task_id": "1", "state": "pending"}, {}),
        "GET /tasks/1": {"schedule": {"type": "now"}},
        f"GET /runs/{RUN}": {"id": RUN, "state": state},
    }
    for call in (["tasks", "run", "a"], ["runs", "show", RUN]):
        result = punctual(answers, *call, *wait, code=code)
        assert state in result.stdout
        assert result.stderr == (f"punctual: Run {RUN} has not succeeded. Its state is {state}.\n" if code else "")


def test_the_forecast_is_shown_for_all_possible_values(punctual):
    stats = {"runs": {"succeeded": 5}, "lateness": {"p99_ms": 12.5}, "on_time_ratio": None, "stages": []}
    result = punctual({"GET /stats": stats}, "stats", "--since", "2026-01-01T00:00:00Z")
    lines = [line.split() for line in result.stdout.splitlines()]
    assert lines == [["runs.succeeded", "5"], ["lateness.p99_ms", "12.5"], ["on_time_ratio", "-"], ["stages", "-"]]
    assert result.script.requests[0]["query"] == {"since": "2026-01-01T00:00:00Z"}


def test_after_a_line_with_a_unicode_separator_the_output_continues_at_the_right_byte(punctual, recorded_sleeps):
    line = "a\u2028b\n"
    run = {"id": RUN, "state": "running", "attempt": 1}
    answers = {f"GET /runs/{RUN}": [run, run, run | {"state": "succeeded"}]}
    answers[f"GET /runs/{RUN}/output"] = [(200, line, {}), (200, "", {})]
    result = punctual(answers, "runs", "output", RUN, "--follow")
    assert result.stdout == "a\\u2028b\n"
    sent = result.script.of(f"/runs/{RUN}/output")
    assert [request["query"]["after"] for request in sent] == ["0", str(len(line.encode()))]


@pytest.mark.parametrize(("noun", "action", "state"), [("runs", "retry", "failed"), ("tasks", "pause", "active")])
def test_a_confirmed_action_works_with_a_server_of_the_previous_release(punctual, monkeypatch, noun, action, state):
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    done = {noun: 2, "more": False}
    answers = {f"POST /{noun}/bulk/{action}": [done | {"total": 2, "items": []}, done]}
    result = punctual(answers, noun, action, "--state", state)
    assert result.stdout.endswith("d: 2\n")
    assert "as_of" not in str(result.script.requests)
