"""`notify.runs`: a message with the output of a run, judged at a real mail server and a real webhook receiver."""

import json
import os

import pytest
from sqlalchemy import text
from support.callers import signed_in
from support.chains import after
from support.system import worker

from app import db, forecast
from app.broker.celery_app import celery_app
from app.forecast import batches
from app.notifications import delivery_runs
from beat.chores import work
from punctual.execution.log_copy import LEFT_OUT
from workers.attempt import output, sent_calls

PAGES = "https://punctual.example.com"
MANUAL = {"type": "manual"}
OWN = "own@example.com"


@celery_app.task(name="reported.write", bind=True)
def write(self, text="", repeats=1, failures=0, call="", pieces=(), warning="", result=None):
    attempt = self.request.retries + 1
    if call:  # as `.delay()` does in a worker
        sent_calls._sent_calls(output.current()).add(call)
    for stream, piece in pieces:
        output.current().write(stream, piece)
    if warning:  # as Punctual does after a timeout
        output.warn(warning)
    if text:  # as `print` does in a worker. This process cannot give its streams away
        output._current.get().write("stdout", text.replace("#attempt", str(attempt)) * repeats)
    if attempt <= failures:
        raise RuntimeError("broken at https://user:url-password@example.com with token=made-up-token")
    return text or result


@pytest.fixture
def system_settings(box, sink, monkeypatch):
    monkeypatch.setattr(worker, "TARGETS", (*worker.TARGETS, write))
    monkeypatch.setattr(output._Process, "pid", os.getpid())
    return {
        "PUNCTUAL_HTTP_ALLOW_PRIVATE": "on",
        "PUNCTUAL_NOTIFY_WEBHOOK": f"{sink.url}/default",
        "PUNCTUAL_NOTIFY_EMAIL": "ops@example.com",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
        "PUNCTUAL_PUBLIC_URL": PAGES,
        "PUNCTUAL_SECRETS": "DB@shell",
        "PUNCTUAL_SECRET_DB": "value-of-the-secret",
    }


def create(system, kwargs=None, runs="with_output", **fields):
    defaults = {"target": "reported.write", "notify": {"on": [], "email": [OWN], "runs": runs}}
    return system.create(kwargs={"text": "hello\n"} if kwargs is None else kwargs, **defaults | fields)


def run_now(system, task, **arguments):
    system.advance(0.01)
    run = system.post(f"/tasks/{task['id']}/run", **arguments)
    system.ended(task)
    return run


def start_minute(system):
    system.advance(60.1 - system.clock.now().timestamp() % 60)
    system.settle()


def mails(system, box):
    """Return all mails, after the time in which a further one would have come."""
    system.run_for(2)
    start_minute(system)
    system.run_for(2)
    return [mail for _, mail in box.mails]


def body(mail):
    return mail.get_content().replace("\r\n", "\n")


@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_each_address_gets_the_output_of_each_run_once(system, box):
    notify = {"email": [OWN, "second@example.com"], "runs": "with_output"}
    tasks = [
        create(system, {"text": f"line {number}\n"}, name=f"job {number}", notify=notify, shard=number)
        for number in range(4)
    ]
    create(system, {}, name="silent")
    create(system, {}, "all", name="always")
    create(system, runs="none", name="unasked")
    runs = system.ended(*tasks)
    by_subject = {mail["Subject"]: body(mail) for mail in mails(system, box)}
    expected = [(to, f"[Punctual] Run of job {number} succeeded") for number in range(4) for to in notify["email"]]
    expected.append((OWN, "[Punctual] Run of always succeeded"))
    assert sorted((to, mail["Subject"]) for [to], mail in box.mails) == sorted(expected)
    assert by_subject["[Punctual] Run of always succeeded"].endswith("\n\nNo output.\n")
    first = by_subject["[Punctual] Run of job 0 succeeded"]
    assert first.endswith("\n\nline 0\n")
    assert f"{PAGES}/runs/{runs[0]['id']}" in first
    assert "due_reports" not in work.find_chores()
    with db.transaction() as session:
        assert session.scalar(text("SELECT count(*) FROM due_reports")) == 0


@pytest.mark.parametrize("runs", ["with_output", "failed"])
def test_the_default_contacts_keep_the_alerts_and_get_no_output(system, box, sink, runs):
    system.ended(create(system, {"text": "revenue\n", "failures": 1}, notify={"email": [OWN], "runs": runs}))
    system.run_for(10)
    mails(system, box)
    seen = sorted((to, "revenue" in body(mail)) for [to], mail in box.mails)
    assert seen == [("ops@example.com", False), (OWN, False), (OWN, True)]
    assert [json.loads(content)["type"] for _, _, content in sink.posts] == ["incident.opened"]


def test_only_failed_runs_are_reported_if_the_task_asks_for_those(system, box):
    create(system, runs="failed", name="good")
    create(system, {"text": "hello\n", "failures": 1}, "failed", name="bad")
    assert [mail["Subject"] for mail in mails(system, box)] == ["[Punctual] Run of bad failed"]


def test_the_line_about_sent_calls_is_no_reason_for_a_message(system, box):
    create(system, {"call": "resize"}, name="silent")
    create(system, {"call": "resize", "text": "hello"}, name="prints")
    [mail] = mails(system, box)
    assert body(mail).endswith("\n\nhello\n")


def test_a_remark_is_not_mailed(system, box):
    remark = ("remark", LEFT_OUT)
    create(system, {"pieces": [remark]}, name="silent")
    create(system, {"pieces": [remark, ("warning", "low on ink\n")]}, name="logs")
    [mail] = mails(system, box)
    assert body(mail).endswith("\n\nlow on ink\n")


def test_a_warning_of_punctual_is_no_reason_for_a_message_but_stays_in_the_output(system, box):
    [run] = system.ended(create(system, {"warning": "It took too long."}, name="silent"))
    create(system, {"warning": "It took too long.", "text": "hello"}, name="prints")
    [mail] = mails(system, box)
    assert body(mail).endswith("\n\nIt took too long.\nhello\n")
    assert system.get(f"/runs/{run['id']}")["output"] == "It took too long.\n"


def test_a_report_arrives_as_printed(system, box):
    lines = [
        "From git.example.com:shop",
        ">From a quote",
        f"{'x' * 77}From the start of an encoded line",
        f"From {'long ' * 1000}",
        ".",
        "..hidden",
        "signatures=12 tokens=1234 passwords_expired=2",
        "a\ttab, 1\xa0000\u202f€, an ideographic\u3000space, a soft\xadhyphen and trailing spaces  ",
        "\u200fשלום\u200e \u2067مرحبا\u2069 \u202bمی\u200cخواهم\u202c",  # noqa: RUF001 - other alphabets
        "e\u0301 क्\u200dष 👩\u200d👩\u200d👧 ❤\ufe0f \U0001fae9 \ue0b0 \u2028 =3D",
    ]
    printed = "\n".join(lines) + "\n"
    create(system, {"text": f"\x1b[31m{printed}\x1b[0m"})
    [mail] = mails(system, box)
    assert body(mail).partition("\n\n")[2] == printed


@pytest.mark.parametrize(
    ("pages", "source"), [(PAGES, "the run's page"), ("", "punctual runs show {id}")], ids=["page", "command"]
)
def test_a_mail_without_output_names_the_place_of_the_result(system, box, configure, pages, source):
    configure(PUNCTUAL_PUBLIC_URL=pages)
    [run] = system.ended(create(system, {"result": "74.7 GB free"}, "all", name="returns"))
    create(system, {"result": 0}, "all", name="zero")
    create(system, {"result": "74.7 GB free"}, name="unasked")
    create(system, {}, "all", name="silent")
    create(system, {"result": {"code": 0, "stdout": "", "stdout_truncated": False}}, "all", name="command")
    create(system, {"text": "hello"}, "all", name="prints")
    texts = {mail["Subject"].split()[3]: body(mail) for mail in mails(system, box)}
    assert {name for name in texts if "result" in texts[name]} == {"returns", "zero"}
    assert f"For the result, see {source.format(id=run['id'])}\n" in texts["returns"]
    assert "74.7 GB free" not in "".join(texts.values())


def test_the_output_stays_text_and_shows_no_secret(system, box):
    printed = "value-of-the-secret token=made-up-token\r\n.\r\nBcc: evil@example.com\n<b>bold</b> \u202eend\n"
    create(system, {"text": printed, "failures": 1}, name="=?utf-8?q?a=0ABcc:_evil@example.com?=")
    [mail] = mails(system, box)
    assert (box.mails[0][0], mail["Bcc"], mail.get_content_type()) == ([OWN], None, "text/plain")
    assert body(mail).endswith("\n\n*** token=***\n.\nBcc: evil@example.com\n<b>bold</b>  end\n")
    assert "RuntimeError: broken at https://***@example.com with token=***" in body(mail)


@pytest.mark.thorough
@pytest.mark.parametrize("repeats", [3_000, 100_000])
def test_a_long_output_is_cut_with_a_note_and_a_link(system, box, repeats):
    [run] = system.ended(create(system, {"text": "a whole line\n", "repeats": repeats}))
    [mail] = mails(system, box)
    facts, _, shown = body(mail).partition("\n\n")
    assert set(shown.splitlines()) == {"a whole line", "… part of the output is left out …"}
    assert 19_000 < len(shown) <= 20_000
    assert "The output is cut." in facts
    assert f"{PAGES}/runs/{run['id']}" in facts


def test_only_the_own_webhook_of_a_task_gets_the_message(system, box, sink):
    create(system, name="to defaults", notify={"runs": "all"})
    task = create(system, name="to own", notify={"runs": "all", "webhook": f"{sink.url}/own"})
    [run] = system.ended(task)
    assert [(mail["To"], mail["Subject"]) for mail in mails(system, box)] == [
        ("ops@example.com", "[Punctual] Run of to defaults succeeded")
    ]
    [(path, _, content)] = sink.posts
    posted = json.loads(content)
    assert (path, posted["type"], posted["data"]["incidents"], posted["data"]["total"]) == ("/own", "run.ended", [], 0)
    expected = {"run_id": run["id"], "task_id": task["id"], "state": "succeeded", "output": "hello\n", "is_cut": False}
    assert posted["data"]["run"].items() >= expected.items()
    assert {each["type"] for each in system.get("/notifications")["items"]} == {"run.ended"}


@pytest.mark.thorough
def test_further_runs_of_a_minute_share_a_message_that_shows_the_failed_one(system, box):
    task = create(system, schedule=MANUAL)
    start_minute(system)
    for kwargs in ({"text": "first"}, {"text": "second", "failures": 1}, {"text": ""}, {"text": "fourth"}):
        run_now(system, task, kwargs=kwargs)
        system.run_for(2)
    assert len(box.mails) == 1
    first, second = map(body, mails(system, box))
    assert (first.splitlines()[-1], second.splitlines()[-1]) == ("first", "second")
    assert "1 other run ended" in second


@pytest.mark.slow
def test_a_task_that_runs_every_minute_gets_a_message_for_each_run(system, box):
    start_minute(system)
    create(system, schedule={"type": "cron", "expression": "* * * * *"})
    for number in range(1, 4):
        start_minute(system)
        system.run_for(2)
        assert len(box.mails) == number


@pytest.mark.thorough
def test_the_messages_do_not_delay_an_alert(system, box):
    notify = {"email": [OWN], "runs": "all"}
    system.ended(*(create(system, notify=notify) for _ in range(8)))
    system.run_until(lambda: len(box.mails) == 8)
    system.create(name="urgent", target="debug.fail", notify={"email": [OWN]})
    system.run_until(lambda: len(box.mails) == 9, within=7)
    senders = system.get("/tasks", target="punctual.email")["items"]
    assert {task["name"]: task["priority"] for task in senders} == {
        "punctual.email.default": 9,
        "punctual.email-runs.default": 2,
    }


@pytest.mark.slow
def test_a_beat_that_replaces_the_workers_sends_only_alerts(system, box):
    system.ended(create(system, {"text": "hello", "failures": 1}, notify={"email": [OWN], "runs": "all"}, name="job"))
    system.worker.is_silent = True
    system.run_for(6, step=2)
    system.advance(delivery_runs.CLAIM_TIMEOUT.total_seconds())
    system.run_for(12, step=3)
    assert [mail["Subject"] for _, mail in box.mails] == 2 * ["[Punctual] job failed"]
    system.worker.is_silent = False
    system.run_until(lambda: len(box.mails) == 3)


@pytest.mark.thorough
def test_open_runs_report_to_the_present_contacts_despite_a_pause(system, box):
    system.worker.durations["reported.write"] = 3
    paused, edited, muted, deleted = tasks = [create(system, schedule=MANUAL, name=name) for name in "pemd"]
    for task in tasks:
        system.post(f"/tasks/{task['id']}/run")
    system.run_until(lambda: len(system.worker.busy) == len(tasks))
    system.post(f"/tasks/{paused['id']}/pause")
    system.patch(f"/tasks/{edited['id']}", notify={"email": ["new@example.com"], "runs": "all"})
    system.patch(f"/tasks/{muted['id']}", notify={"email": [OWN], "runs": "none"})
    system.call("DELETE", f"/tasks/{deleted['id']}")
    system.ended(paused, edited, muted)
    assert sorted((mail["To"], mail["Subject"]) for mail in mails(system, box)) == [
        ("new@example.com", "[Punctual] Run of e succeeded"),
        (OWN, "[Punctual] Run of p succeeded"),
    ]


@pytest.mark.thorough
def test_a_manual_run_reports_its_last_attempt_and_again_after_a_manual_retry(system, box):
    retry = {"max_attempts": 2, "backoff": 1}
    task = create(system, {"text": "attempt #attempt", "failures": 2}, name="job", schedule=MANUAL, retry=retry)
    run = run_now(system, task)
    system.run_until(lambda: box.mails)
    system.post(f"/runs/{run['id']}/retry")
    system.ended(task)
    assert [(mail["Subject"], body(mail).splitlines()[-1]) for mail in mails(system, box)] == [
        ("[Punctual] Run of job failed", "attempt 2"),
        ("[Punctual] Run of job succeeded", "attempt 3"),
    ]


@pytest.mark.slow
def test_skipped_and_backfilled_runs_send_nothing(system, box):
    task = create(system, runs="all", schedule={"type": "interval", "every": 3600, "anchor": system.clock.at(-3598)})
    system.post(f"/tasks/{task['id']}/skip")
    system.post(f"/tasks/{task['id']}/backfill", since=system.clock.at(-3600), until=system.clock.at(0))
    system.run_for(3)
    assert [run["state"] for run in system.ended(task)] == ["succeeded", "skipped"]
    assert mails(system, box) == []


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [7200, -7200], ids=["outage", "clock set back"])
def test_a_run_that_ends_without_a_beat_is_reported_later(system, box, seconds):
    system.worker.durations["reported.write"] = 1
    task = create(system)
    system.run_until(lambda: system.worker.busy)
    system.beat.stop()
    system.ended(task)
    system.clock.jump(seconds)
    assert box.mails == []
    system.beat.start()
    assert len(mails(system, box)) == 1


@pytest.mark.slow
def test_a_run_of_a_connected_app_reports_the_output_that_the_app_has_sent(system, box):
    app = system.add_app()
    task = create(system, {"text": "text", "seconds": 2}, target="shop.note")
    [busy] = system.run_until(lambda: app.busy)
    app._report("output", busy.request, parts=[[0, 0, "\x1e0.10 stdout\x1ffrom the app\n"]])
    system.ended(task)
    [mail] = mails(system, box)
    assert body(mail).endswith("\n\nfrom the app\n")


@pytest.mark.thorough
@pytest.mark.parametrize("shard_count", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_a_restricted_key_mails_only_what_it_may_read(system, app, make_key, box, sink):
    """The line about a request has the upstream result, which the API hides from this key."""
    team_b = signed_in(app, make_key("editor", labels={"team": "b"})["key"])
    hidden = create(system, {"text": "output-of-team-a"}, "none", schedule=MANUAL, labels={"team": "a"}, shard=0)
    call = {"url": sink.url + "/{{url:caused_by.result}}", "method": "POST", "json": {}}
    own = {"labels": {"team": "b"}, "shard": 1}
    caller = system.create(target="http.request", kwargs=call, schedule=after(hidden["id"]), **own)
    writer = create(system, {"text": "output-of-team-b"}, "none", schedule=MANUAL, **own)
    change = {"notify": {"email": [OWN], "runs": "all"}}
    statuses = [
        team_b.patch(f"/api/v1/tasks/{task['id']}", json=change).status_code for task in (hidden, caller, writer)
    ]
    assert statuses == [404, 200, 200]
    run_now(system, hidden)
    run_now(system, writer)
    system.ended(caller)
    texts = [body(mail) for mail in mails(system, box)]
    assert sorted(each.splitlines()[-1] for each in texts) == ["No output.", "output-of-team-b"]
    assert "output-of-team-a" in sink.posts[0][0]
    assert "output-of-team-a" not in "".join(texts)
    assert {run["task_id"] for run in team_b.get("/api/v1/runs").json["items"]} == {caller["id"], writer["id"]}


@pytest.mark.slow
def test_the_forecast_ignores_both_fields(system):
    hourly = {"target": "debug.echo", "schedule": {"type": "cron", "expression": "0 * * * *"}}
    forecasts = []
    for notify in (None, {"runs": "all", "slow_after": 1}):
        task = system.create(**hourly, notify=notify)
        forecast.store(batches.Pace(size=2))
        forecasts.append(system.get("/forecast")["runs"])
        system.call("DELETE", f"/tasks/{task['id']}")
    assert forecasts == [24, 24]
