"""Placeholders and secrets in the arguments of `http.request` and `shell.run`, with a real receiver and programs."""

import base64
import json
import os
from datetime import UTC, datetime
from urllib.parse import parse_qs, quote, unquote, urlsplit
from uuid import UUID, uuid4

import pytest
from support import backups, executor, receivers

from app import db
from app.dispatch import outbox
from app.messages import RunReference
from app.models import Target
from app.outgoing import exchange
from app.runs.output import split_by_mark
from workers.attempt import output
from workers.targets import http, shell  # noqa: F401 - registers the targets

HEAD, TAIL = "kJ8vR3nTq", "7mWp4LzD9"
"""The ends of TOKEN, which no escaping changes. Shorter ones would occur by chance in CSRF tokens and in backups."""
TOKEN = f'{HEAD}+x/2 "wé&Q%{TAIL}'
"""Has characters that URLs, JSON and HTML escape."""
NOW = {"type": "now"}


@pytest.fixture
def echo(configure):
    """A receiver that may get the secret TOKEN."""
    with receivers.echo() as server:
        configure(
            PUNCTUAL_HTTP_ALLOW_PRIVATE="on",
            PUNCTUAL_SECRETS=f"TOKEN@{server.url},TOKEN@api.example.com,EMPTY@{server.url},PROGRAM@shell",
            PUNCTUAL_SECRET_TOKEN=TOKEN,
            PUNCTUAL_SECRET_PROGRAM="for programs",
        )
        yield server


@pytest.fixture
def execute(client):
    """Execute the waiting runs of a task as a worker does, and return them in the order of their slots."""
    with db.transaction() as session:
        target_columns = {"queue": "default", "signature": "", "documentation": "", "last_seen_at": db.now(session)}
        session.add(Target(name="shell.run", **target_columns))

    def call(task):
        runs = client.get(f"/api/v1/tasks/{task['id']}/runs?limit=100").json["items"][::-1]
        for run in runs:
            with db.transaction() as session:
                [message] = outbox.reserve_run(session, UUID(run["id"]))
            executor.execute([message])
        return [client.get(f"/api/v1/runs/{run['id']}").json for run in runs]

    return call


@pytest.fixture
def run_now(register, client, execute):
    """Create a task and execute one run of it."""

    def call(target="http.request", /, **kwargs):
        task = register(target=target, kwargs=kwargs)
        client.post(f"/api/v1/tasks/{task['id']}/run")
        return execute(task)[0]

    return call


@pytest.fixture
def in_may_2026(set_clock):
    """Keep the slots of that spring within the retention."""
    set_clock(f"timestamptz '2026-05-01Z' + ({{now}} - timestamptz '{datetime.now(UTC)}')")


@pytest.mark.usefixtures("in_may_2026")
def test_backfill_of_thirty_days_requests_thirty_urls_across_a_clock_change(echo, register, client, execute):
    midnight = {"type": "cron", "expression": "0 0 * * *", "timezone": "Europe/Paris"}
    url = f"{echo.url}/{{{{scheduled_for:%Y/%m/%d}}}}?day={{{{scheduled_for:%Y-%m-%d}}}}&at={{{{scheduled_for}}}}"
    task = register(target="http.request", args=[url], schedule=midnight)
    span = {"since": "2026-03-09T23:00:00Z", "until": "2026-04-08T21:00:00Z"}  # the clock changes on 29 March
    assert client.post(f"/api/v1/tasks/{task['id']}/backfill", json=span).json == {"runs": 30}
    runs = execute(task)
    assert {run["state"] for run in runs} == {"succeeded"}
    assert runs[-1]["output"].startswith(f"GET {echo.url}/2026/04/08?day=2026-04-08&at=2026-04-08T00%3A00%3A00%2B02%3A")
    days = [f"2026-03-{day}" for day in range(10, 32)] + [f"2026-04-0{day}" for day in range(1, 9)]
    queries = [parse_qs(urlsplit(path).query) for path, *_ in echo.seen]
    assert [each["day"] for each in queries] == [[day] for day in days]
    assert [each["at"] for each in queries] == [
        [f"{day}T00:00:00+0{2 if day > '2026-03-29' else 1}:00"] for day in days
    ]
    assert echo.seen[0][0].startswith("/2026/03/10?")


@pytest.mark.usefixtures("in_may_2026")
def test_a_nightly_export_requests_each_previous_day_once_across_a_clock_change(echo, register, client, execute):
    schedule = {"type": "cron", "expression": "30 0 * * *", "timezone": "Europe/Paris"}
    task = register(target="http.request", args=[echo.url + "/{{scheduled_for-1d:%m/%d}}"], schedule=schedule)
    span = {"since": "2026-03-28T12:00:00Z", "until": "2026-04-01T12:00:00Z"}
    client.post(f"/api/v1/tasks/{task['id']}/backfill", json=span)
    execute(task)
    assert [path for path, *_ in echo.seen] == ["/03/28", "/03/29", "/03/30", "/03/31"]


@pytest.mark.usefixtures("in_may_2026")
def test_a_moved_month_end_job_requests_each_month_once(echo, register, client, execute):
    client.put("/api/v1/calendars/office", json={})
    schedule = {"type": "cron", "expression": "0 0 L * *", "timezone": "Asia/Tokyo", "calendar": "office"}
    url = f"{echo.url}/{{{{planned_for:%Y-%m}}}}/{{{{scheduled_for:%m}}}}"
    task = register(target="http.request", args=[url], schedule=schedule | {"on_closed": "next"})
    span = {"since": "2026-01-15T00:00:00Z", "until": "2026-04-15T00:00:00Z"}
    client.post(f"/api/v1/tasks/{task['id']}/backfill", json=span)
    runs = execute(task)
    assert [path for path, *_ in echo.seen] == ["/2026-01/02", "/2026-02/03", "/2026-03/03"]
    assert echo.seen[0][1]["Punctual-Planned-For"] == "2026-01-31T00:00:00+09:00"
    assert runs[0]["output"].startswith(f"GET {echo.url}/2026-01/02")


def test_http_request_describes_its_run_in_headers(echo, register, client, execute):
    task = register(target="http.request", name="отчёт/1 ✓", args=[f"{echo.url}/"])
    client.post(f"/api/v1/tasks/{task['id']}/run")
    [run] = execute(task)
    [(_, headers, _)] = echo.seen
    assert unquote(headers["Punctual-Task"]) == "отчёт/1 ✓"
    assert (headers["Punctual-Run"], headers["Punctual-Attempt"]) == (run["id"], "1")
    assert headers["Punctual-Scheduled-For"] == run["scheduled_for"].replace("Z", "+00:00")


def test_program_finds_its_run_in_the_environment_and_in_its_arguments(run_now):
    script = 'test "$PUNCTUAL_RUN $PUNCTUAL_ATTEMPT $PUNCTUAL_SCHEDULED_FOR" = "$1" && test -n "$PUNCTUAL_TASK"'
    run = run_now("shell.run", argv=["sh", "-c", script, "sh", "{{run}} {{attempt}} {{scheduled_for}}"])
    assert run["state"] == "succeeded", run


def test_values_cannot_break_the_url_or_the_json(echo, register, client, execute):
    name = 'a/../b?c=d&e#"'
    body = {"name": ["{{task}}", {"{{task}}": "{{other}} {task} {{ task }}"}]}
    task = register(target="http.request", name=name, kwargs={"url": f"{echo.url}/x/{{{{task}}}}", "json": body})
    client.post(f"/api/v1/tasks/{task['id']}/run")
    execute(task)
    [(path, _, received)] = echo.seen
    assert path == f"/x/{quote(name, safe='')}"
    assert json.loads(received) == {"name": [name, {"{{task}}": "{{other}} {task} {{ task }}"}]}


SENT = "{{secret.TOKEN}}"


@pytest.mark.parametrize("path", ["", "moved"])
def test_secret_reaches_its_host_and_no_response_page_log_or_backup(
    echo, run_now, client, browser, database, tmp_path, caplog, path
):
    url = f"{echo.url}/{path}?key={SENT}"
    run = run_now(url=url, method="POST", headers={"X": f"Bearer {SENT}"}, json={"deep": [SENT]})
    [(query, headers, body)] = echo.seen
    assert parse_qs(urlsplit(query).query)["key"] == [TOKEN]
    assert headers["X"].encode("latin-1").decode() == f"Bearer {TOKEN}"
    assert json.loads(body) == {"deep": [TOKEN]}
    assert run["state"] == ("failed" if path else "succeeded")
    addresses = [f"/{kind}/{run[field]}" for kind, field in (("runs", "id"), ("tasks", "task_id"))]
    pages = [browser.get(address).text for address in ("/", *addresses)]
    pages += [client.get(f"/api/v1{address}").text for address in ("/runs", "/tasks", "/audit", *addresses)]
    pages += [backups.content(database, tmp_path), caplog.text]
    assert sum(text.count("***") for text in pages) >= 8
    for part in (HEAD, TAIL, base64.b64encode(TOKEN.encode())[12:20].decode()):
        assert [text for text in pages if part in text] == []


def test_secret_at_the_end_of_a_truncated_response_is_masked_as_a_whole(echo):
    for length in range(len(TOKEN)):
        body = "x" * (http.MAX_BODY - length) + TOKEN + "y" * http.MAX_BODY
        response = exchange.Response(status=200, headers={}, body=body.encode())
        assert http._result(response)["body"] == "x" * (http.MAX_BODY - length) + "***" * bool(length)


@pytest.mark.parametrize(
    ("field", "kwargs", "message"),
    [
        ("url", {"url": "https://a.example/{{scheduled_for:%Q}}"}, "Unknown format %Q. Use a format such as %Y-%m-%d"),
        ("url", {"url": "https://{{task}}.example/"}, "url must have a host without % or {"),
        (
            "url",
            {"url": "https://api.example.com.evil.example/{{secret.TOKEN}}"},
            "must not be sent to https://api.exa",
        ),
        ("url", {"url": "https://api.example.com:444/{{secret.TOKEN}}"}, "must not be sent to"),
        ("url", {"url": "http://api.example.com/{{secret.TOKEN}}"}, "only to http://127.0.0.1"),
        ("url", {"url": "https://api.example.com@evil.example/{{secret.TOKEN}}"}, "must not contain credentials"),
        ("url", {"url": "https://{{secret.TOKEN}}/"}, "url must have a host without"),
        ("headers", {"url": "https://evil.example/", "headers": {"X": SENT}}, "must not be sent to https://evil"),
        ("headers", {"url": "https://api.example.com/", "headers": {"X": SENT, "HOST": "e"}}, "the header Host"),
        (
            "json",
            {"url": "https://api.example.com/", "json": [{"a": "{{secret.OTHER}}"}]},
            "no secret 'OTHER'. On a single server, run `punctual secrets set OTHER --host api.example.com`.",
        ),
        ("url", {"url": 5, "headers": 5, "body": SENT}, "must begin with http:// or https://"),
        ("body", {"url": "https://api.example.com/", "body": "{{secret.PROGRAM}}"}, "only to shell"),
    ],
)
def test_unusable_placeholder_is_refused_with_the_name_of_its_field(echo, client, field, kwargs, message):
    answer = client.post("/api/v1/tasks", json={"target": "http.request", "kwargs": kwargs, "schedule": NOW})
    assert answer.status_code == 422, answer.json
    assert answer.json["errors"].keys() == {"kwargs"}
    assert message in answer.json["errors"]["kwargs"][field][0]


def test_positional_argument_with_an_unusable_placeholder_is_named(echo, client):
    body = {"target": "http.request", "args": ["https://evil.example/{{secret.TOKEN}}"], "schedule": NOW}
    [message] = client.post("/api/v1/tasks", json=body).json["errors"]["args"]
    assert message.startswith("The secret TOKEN must not be sent to https://evil.example")


def test_program_receives_only_secrets_marked_shell_and_only_in_its_environment(run_now, echo, client):
    run = run_now("shell.run", argv=["sh", "-c", 'test "$P" = "for programs"'], env={"P": "{{secret.PROGRAM}}"})
    assert run["state"] == "succeeded", run
    for kwargs in ({"argv": ["x", "{{secret.PROGRAM}}"]}, {"argv": ["x"], "env": {"P": SENT}}):
        body = {"target": "shell.run", "kwargs": kwargs, "schedule": NOW}
        assert client.post("/api/v1/tasks", json=body).status_code == 422


def test_run_fails_clearly_if_its_secret_is_gone(echo, register, client, browser, execute, configure):
    task = register(target="http.request", kwargs={"url": f"{echo.url}/{SENT}"})
    client.post(f"/api/v1/tasks/{task['id']}/run")
    configure(PUNCTUAL_SECRETS="", PUNCTUAL_SECRET_TOKEN="", PUNCTUAL_SECRET_PROGRAM="")
    [run] = execute(task)
    assert (run["error"]["type"], run["error"]["traceback"]) == ("SecretRefused", None)
    assert run["error"]["message"].startswith("There is no secret 'TOKEN'.")
    assert f"<code>punctual secrets set TOKEN --host {echo.url}</code>" in browser.get(f"/runs/{run['id']}").text
    assert echo.seen == []


def test_secret_without_a_value_names_the_missing_setting(run_now, echo):
    assert "set PUNCTUAL_SECRET_EMPTY" in run_now(url=f"{echo.url}/{{{{secret.EMPTY}}}}")["error"]["message"]


def test_list_of_secrets_has_names_and_hosts_and_no_values(echo, client, punctual):
    answer = client.get("/api/v1/secrets")
    assert answer.json["items"] == [
        {"name": "TOKEN", "hosts": [echo.url, "api.example.com"], "shell": False},
        {"name": "EMPTY", "hosts": [echo.url], "shell": False},
        {"name": "PROGRAM", "hosts": [], "shell": True},
    ]
    assert "api.example.com" in punctual("secrets").stdout


def test_name_of_a_secret_in_an_argument_is_visible_to_everybody(register, client, echo):
    headers = {"Authorization": f"Bearer {SENT}", "X-Token": f"x{SENT}"}
    register(target="http.request", kwargs={"url": "https://api.example.com/", "headers": headers})
    [line] = client.get("/api/v1/tasks/export").text.splitlines()
    assert json.loads(line)["kwargs"]["headers"] == {"Authorization": f"Bearer {SENT}", "X-Token": "***"}


def test_secret_that_a_program_prints_in_pieces_is_masked(configure, monkeypatch):
    configure(PUNCTUAL_SECRETS="TOKEN@shell", PUNCTUAL_SECRET_TOKEN=TOKEN)
    monkeypatch.setattr(output._Process, "pid", os.getpid())
    monkeypatch.setattr(output, "_unsaved", {})
    for before in ("", "x" * output.MAX_LINE_LENGTH):
        printed = output.Output(RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1))
        for piece in (before, TOKEN[:9], TOKEN[9:], "end"):
            printed.write("stdout", piece)
            printed.collect(1e-9)
        printed.end()
        parts = sorted(output._unsaved.values(), key=lambda part: part.start)
        assert "".join(text for part in parts for _, _, text in split_by_mark(part.content)) == f"{before}***end"
        output._unsaved.clear()


def test_escaped_placeholders_are_sent_as_text(echo, run_now):
    body = "{{literal:task}} {{literal:secret.x}} {{literal:literal:run}} {{literal:other}} {{attempt}}"
    run_now(url=echo.url, method="POST", body=body)
    assert echo.seen[0][2] == "{{task}} {{secret.x}} {{literal:run}} {{literal:other}} 1"


def test_request_may_have_own_punctual_headers_its_length_and_a_lowercase_method(echo, run_now):
    own = {"Punctual-Team": "billing", "punctual-task": "mine", "Content-Length": "2"}
    assert run_now(url=echo.url, method="post", body="é", headers=own)["state"] == "succeeded"
    assert run_now(url=echo.url, method="post", body="longer", headers=own)["state"] == "failed"
    [(_, headers, body)] = echo.seen
    assert ({name: headers[name] for name in own}, body) == (own, "é")


def test_result_of_a_program_has_both_streams_and_it_gets_run_id(run_now):
    run = run_now("shell.run", argv=["sh", "-c", "echo $RUN_ID; echo warning >&2"])
    streams = {"stdout": f"{run['id']}\n", "stderr": "warning\n"}
    assert run["result"] == {"code": 0, "stdout_truncated": False, "stderr_truncated": False} | streams


def test_truncated_result_of_a_program_has_both_ends_and_no_part_of_a_secret(echo, run_now):
    script = 'printf "A%8184s$S%50000s$S%8184sZ" "" "" ""'
    result = run_now("shell.run", argv=["sh", "-c", script], env={"S": "{{secret.PROGRAM}}"})["result"]
    assert " ".join(result["stdout"].split()) == "A *** … 49992 bytes left out … *** Z"
    assert result["stdout_truncated"]
