"""The form that creates and edits tasks."""

import re
from datetime import datetime

import pytest
from support.browsing import FORM, Tags, form_values_of, token

from app import db
from app.models import Target

PARIS = {"timezone": "Europe/Paris"}


CRON = {"expression": "0 9 * * MON-FRI"} | PARIS


RULE = {"rule": "FREQ=MONTHLY;BYDAY=-1FR"} | PARIS


KINDS = [
    ({"kind": "now"}, {"type": "now"}),
    ({"kind": "once", "at": "2090-12-24T18:00"} | PARIS, {"type": "once", "at": "2090-12-24T17:00:00.000Z"}),
    ({"kind": "cron"} | CRON, {"type": "cron"} | CRON),
    (
        {"kind": "interval", "every": "1.5", "unit": "60", "anchor": "2026-01-01T00:00"},
        {"type": "interval", "every": 90, "anchor": "2026-01-01T00:00:00.000Z"},
    ),
    (
        {"kind": "rrule", "starts": "2026-01-01T09:00"} | RULE,
        {"type": "rrule", "starts": "2026-01-01T08:00:00.000Z"} | RULE,
    ),
]


def comparable(value):
    """A time however it is written."""
    return datetime.fromisoformat(value) if re.match(r"\d{4}-", str(value)) else value


@pytest.mark.parametrize(("changes", "schedule"), KINDS)
def test_the_form_saves_and_shows_each_kind_of_schedule(client, send, browser, changes, schedule):
    answer = send("/tasks/new", **FORM | changes)
    assert answer.status_code == 303, answer.text
    address = answer.headers["Location"]
    schedule_ = client.get(f"/api/v1{address}").json["schedule"]
    assert {name: comparable(schedule_[name]) for name in schedule} == {
        name: comparable(value) for name, value in schedule.items()
    }
    assert browser.get(address).status_code == 200
    form = browser.get(f"{address}/edit").text
    assert "Also runs at" not in form
    assert "No longer runs at" not in form
    before = client.get(f"/api/v1{address}").json
    assert send(f"{address}/edit", **form_values_of(form) | {"save": "yes"}).status_code == 303
    assert client.get(f"/api/v1{address}").json == before


def test_every_field_of_the_form_reaches_the_task(client, send, browser):
    form = FORM | {
        "name": "all of it", "description": "What it does.", "labels": "team: billing\nregion: eu", "args": "[1]",
        "kwargs": '{"deep": [true]}', "queue": "reports", "priority": "9", "starts_at": "2090-01-01T00:00",
        "ends_at": "2091-01-01", "ends_time": "00:00", "max_runs": "5",
        "jitter": "2.5", "timeout": "30", "overlap": "allow",
        "catchup_policy": "all", "catchup_window": "60", "max_attempts": "3", "backoff": "0.5", "backoff_max": "60",
        "max_lost": "0", "expires": "540", "message_headers": '{"tenant": "acme"}', "message_priority": "3",
        "pause_after_failures": "4", "timezone": "Europe/Paris", "notify": "own", "notify_on": ["failed", "late"],
        "notify_remind_after": "4h",
        "notify_webhook": "https://example.com/hook",
    }  # fmt: skip
    address = send("/tasks/new", **form).headers["Location"]
    task = client.get(f"/api/v1{address}").json
    expected = {
        "name": "all of it", "description": "What it does.", "labels": {"team": "billing", "region": "eu"},
        "args": [1], "kwargs": {"deep": [True]}, "queue": "reports", "priority": 9, "max_runs": 5, "jitter": 2.5,
        "starts_at": "2089-12-31T23:00:00.000Z", "ends_at": "2090-12-31T23:00:00.000Z", "timeout": 30,
        "overlap": "allow", "catchup": {"policy": "all", "window": 60}, "pause_after_failures": 4, "expires": 540,
        "message_headers": {"tenant": "acme"}, "message_priority": 3,
        "notify": {"on": ["failed", "late"], "webhook": "https://example.com/hook", "email": [], "channels": []}
        | {"after_failures": 1, "remind_after": 4 * 3600, "runs": "none", "slow_after": None},
        "retry": {"max_attempts": 3, "celery_retries": False, "max_lost": 0}
        | {"backoff": 0.5, "backoff_max": 60, "jitter": False},
    }  # fmt: skip
    assert {name: task[name] for name in expected} == expected
    assert (
        send(f"{address}/edit", **form_values_of(browser.get(f"{address}/edit").text) | {"save": "yes"}).status_code
        == 303
    )
    assert client.get(f"/api/v1{address}").json == task


ODD = [
    {"description": "two\nlines, and a blank at the end "},
    {"labels": {"a": " padded", "b": "two\nlines"}},
    {"args": [1, True, None, 1.0, "é", {"__": [0.1]}], "kwargs": {"url": "two\nlines", "n": 1, "flag": None}},
    {"kwargs": {"flag": True, "url": "", "n": "1", "name": "x", "target": 5, "kind": {"a": 1}}},
    {"kwargs": {"flag": 1, "url": 5, "n": [1], "kw-url": "y"}},
    {"schedule": {"type": "once", "at": "2026-01-01T00:00:00.123456Z"}},
    {"schedule": {"type": "interval", "every": 1.001, "anchor": "2026-01-01T00:00:00.000001Z"}},
    {"schedule": {"type": "interval", "every": 90061.5}},
    {"schedule": {"type": "now"}, "notify": {"on": []}},
    {"schedule": {"type": "rrule", "rule": "FREQ=DAILY", "starts": "2026-10-25T01:30:00Z", "timezone": "Europe/Paris"}},
    {
        "schedule": {"type": "cron", "expression": "@hourly", "timezone": "Europe/Paris"},
        "starts_at": "2090-10-29T01:30:00Z",
        "ends_at": "2091-01-01T00:00:00.5Z",
        "catchup": {"policy": "all", "window": 0.5},
        "retry": {"max_attempts": 3, "max_lost": 0, "backoff": 0.25, "backoff_max": 1.5, "jitter": False},
        "jitter": 0.125,
        "max_runs": 7,
        "priority": 0,
        "timeout": 1.5,
        "overlap": "queue",
        "pause_after_failures": 2,
        "expires": 90.5,
        "notify": {"on": ["paused"]},
        "queue": "a.b-c",
    },
]
"""What a client may register, and a form shows less exactly."""


@pytest.mark.slow
@pytest.mark.parametrize("task_fields", ODD, ids=range(len(ODD)))
def test_saving_an_unchanged_form_changes_nothing(client, browser, send, register, task_fields):
    with db.transaction() as session:
        parameters = [("url", "str"), ("n", "int"), ("flag", "bool")]
        session.get(Target, "debug.echo").parameters = [
            {"name": name, "kind": "keyword_only", "default": "None", "annotation": annotation}
            for name, annotation in parameters
        ] + [
            {"name": name, "kind": f"var_{name}", "default": None, "annotation": None}
            for name in ("keyword", "positional")
        ]
    task = register(**task_fields)
    task.pop("warnings", None)  # they belong to the response, and are not stored
    address = f"/tasks/{task['id']}/edit"
    form = form_values_of(browser.get(address).text)
    answer = send(address, **form | {"save": "yes"})
    assert answer.status_code == 303, answer.text
    after = client.get(f"/api/v1/tasks/{task['id']}").json
    assert after.items() >= task.items()
    # and one change is that change alone
    send(address, **form | {"save": "yes", "pause_after_failures": "9"})
    changed = client.get(f"/api/v1/tasks/{task['id']}").json
    different_fields = {name for name in changed if changed[name] != after[name]}
    assert different_fields == {"pause_after_failures", "version", "updated_at"}


def test_a_duplicated_task_is_a_new_task(client, browser, send, register):
    task = register(name="model", schedule={"type": "now"}, kwargs={"a": 1})
    page = browser.get(f"/tasks/new?like={task['id']}").text
    assert "<h1>New task</h1>" in page
    address = send(f"/tasks/new?like={task['id']}", **form_values_of(page) | {"save": "yes"}).headers["Location"]
    saved = client.get(f"/api/v1{address}").json
    assert (saved["name"], saved["kwargs"]) == ("model-copy", {"a": 1})
    assert saved["schedule"]["at"] != task["schedule"]["at"]
    assert client.get(f"/api/v1/tasks/{task['id']}").json["version"] == 1


def test_an_empty_name_keeps_the_old_name(client, send, register):
    task = register(name="kept")
    assert send(f"/tasks/{task['id']}/edit", **FORM, name="", version="1").status_code == 303
    assert client.get(f"/api/v1/tasks/{task['id']}").json["name"] == "kept"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "field"),
    [
        ({"target": ""}, "target"),
        ({"unit": "abc"}, "unit"),
        ({"kind": ""}, "kind"),
        ({"kind": "whenever"}, "kind"),
        ({"target": "nobody.offers"}, "target"),
        ({"kind": "cron", "expression": "61 * * * *"}, "expression"),
        ({"every": "often"}, "every"),
        ({"every": "0"}, "every"),
        ({"kind": "once", "at": "tomorrow"}, "at"),
        ({"kind": "once", "at": ""}, "at"),
        ({"kind": "rrule", "rule": "FREQ=NEVER", "starts": "2026-01-01T09:00"}, "rule"),
        ({"timezone": "Mars/Olympus"}, "timezone"),
        ({"args": "[1"}, "args"),
        ({"kwargs": "[]"}, "kwargs"),
        ({"priority": "ten"}, "priority"),
        ({"timeout": "0"}, "timeout"),
        ({"max_attempts": "0"}, "max_attempts"),
        ({"catchup_window": "-1"}, "catchup_window"),
        ({"ends_at": "2000-01-01", "starts_at": "2001-01-01T00:00"}, "ends_at"),
        ({"queue": "amq.mine"}, "queue"),
        ({"pause_after_failures": "0"}, "pause_after_failures"),
        ({"notify": "own", "notify_webhook": "example.com"}, "notify_webhook"),
        ({"notify": "own", "notify_email": "me"}, "notify_email"),
    ],
)
def test_errors_appear_at_their_field_and_keep_the_input(send, form, field):
    answer = send("/tasks/new", **FORM | form | {"description": "Typed with care."})
    assert answer.status_code == 422, answer.text
    tags = Tags(answer.text).found
    invalid_fields = [attrs.get("aria-describedby") for _, attrs in tags if attrs.get("aria-invalid") == "true"]
    assert invalid_fields == [f"{field}-problem"]
    assert [attrs for _, attrs in tags if attrs.get("id") == f"{field}-problem"]
    assert "Typed with care." in answer.text


def test_a_misspelled_target_is_corrected(send):
    assert "Did you mean debug.echo" in send("/tasks/new", **FORM | {"target": "debug.ecko"}).text


def test_arguments_have_fields_according_to_the_signature(client, send, browser):
    with db.transaction() as session:
        target = session.get(Target, "http.request")
        kind = "positional_or_keyword"
        target.parameters = [
            {"name": "url", "kind": kind, "default": None, "annotation": "str"},
            {"name": "method", "kind": kind, "default": "'GET'", "annotation": "Literal['GET', 'POST']"},
            {"name": "expect", "kind": kind, "default": "None", "annotation": "list[int] | None"},
        ]
    http_form = FORM | {"target": "http.request"}
    part = send("/tasks/new", **http_form, look="yes").text
    assert {"kw-url", "kw-expect"} <= {attrs.get("name") for _, attrs in Tags(part).found}
    lacking = send("/tasks/new", **http_form)
    assert lacking.status_code == 422
    assert "http.request requires this argument." in lacking.text
    address = send(
        "/tasks/new", **http_form, **{"kw-url": "https://a.example", "kw-method": "POST", "kw-expect": "[200]"}
    ).headers["Location"]
    kwargs = client.get(f"/api/v1{address}").json["kwargs"]
    assert kwargs == {"url": "https://a.example", "method": "POST", "expect": [200]}
    form = browser.get(f"{address}/edit").text
    assert {"https://a.example", "200"} <= {attrs.get("value") for _, attrs in Tags(form).found}
    assert form_values_of(form)["method"] == "POST"


def test_the_preview_has_the_schedule_in_words_its_slots_and_warnings(send, browser):
    def preview(**fields):
        page = token(browser.get("/tasks/new").text)
        return browser.post("/tasks/new", data=FORM | fields | {"csrf_token": page}, headers={"X-Part": "preview"}).text

    text = preview(kind="cron", expression="0 0 31 * *", timezone="Europe/Paris")
    assert "Day 31" in text
    assert text.count("<li>") == 3
    never = browser.post(
        "/tasks/new",
        data={"kind": "cron", "expression": "0 0 30 2 *", "csrf_token": token(browser.get("/tasks/new").text)},
        headers={"X-Part": "preview"},
    ).text
    assert "problem" in never


@pytest.mark.parametrize(("kind", "shown"), [("manual", "Manual"), ("now", "Once, immediately")])
def test_pages_describe_a_schedule_as_the_api_does(browser, client, register, kind, shown):
    assert client.post("/api/v1/schedules/preview", json={"schedule": {"type": kind}}).json["description"] == shown
    fields = FORM | {"kind": kind, "csrf_token": token(browser.get("/tasks/new").text)}
    preview = browser.post("/tasks/new", data=fields, headers={"X-Part": "preview"}).text
    task = register(schedule={"type": kind})
    for text in (preview, browser.get("/tasks").text, browser.get(f"/tasks/{task['id']}").text):
        assert f">{shown}<" in text


def test_the_preview_of_a_moved_slot_has_its_planned_date(browser, client):
    client.put("/api/v1/calendars/office", json={"weekend": ["SAT", "SUN"]})
    fields = {"what": "url", "url": "https://example.com/{{planned_for:%d}}-{{scheduled_for:%d}}"}
    fields |= {"kind": "cron", "expression": "0 9 * * SAT", "starts_at": "2090-01-04T00:00"}
    fields |= {"calendar": "office", "on_closed": "next", "csrf_token": token(browser.get("/tasks/new").text)}
    assert "example.com/07-09" in browser.post("/tasks/new", data=FORM | fields, headers={"X-Part": "preview"}).text


def test_the_preview_of_an_edit_shows_added_and_removed_slots(browser, send, register):
    task = register(schedule={"type": "cron", "expression": "0 9 * * *"})
    address = f"/tasks/{task['id']}/edit"
    form = form_values_of(browser.get(address).text) | {"look": "yes"}
    moved = send(address, **form | {"time": "10:00"})
    assert moved.status_code == 200
    assert "Also runs at" in moved.text
    assert "No longer runs at" in moved.text
    later = send(address, **form | {"starts_at": "2090-01-01T00:00"})
    assert "2090-01-01 09:00" in later.text
    assert "No longer runs at" in later.text


def test_the_preview_of_an_unchanged_schedule_shows_no_difference(browser, register):
    for anchor in ("2026-01-01T00:00:00.939Z", None):  # the form shows whole seconds
        task = register(schedule={"type": "interval", "every": 60, "anchor": anchor})
        assert "No longer runs at" not in browser.get(f"/tasks/{task['id']}/edit").text


def test_an_edit_of_an_outdated_version_is_rejected(client, send, register):
    task = register(name="shared")
    client.patch(f"/api/v1/tasks/{task['id']}", json={"description": "theirs"})
    answer = send(f"/tasks/{task['id']}/edit", **FORM, name="shared", description="mine", version="1")
    assert answer.status_code == 422
    assert "Somebody else has changed this task" in answer.text
    assert "Description" in answer.text.split("Saving it overwrites: ")[1].split(".")[0]
    assert ">mine</textarea>" in answer.text
    again = form_values_of(answer.text) | {"save": "yes"}
    assert send(f"/tasks/{task['id']}/edit", **again).status_code == 303
    assert client.get(f"/api/v1/tasks/{task['id']}").json["description"] == "mine"


def test_a_name_that_is_in_use_is_reported_at_its_field(send, register):
    register(name="taken")
    answer = send("/tasks/new", **FORM, name="taken")
    assert answer.status_code == 422
    assert "Another task has this name" in answer.text


def test_a_form_with_unstorable_text_is_shown_again(send, register):
    for fields in ({"target": "a\0b"}, {"name": "a\0b"}, {"kwargs": '{"a": "\\u0000"}'}, {"labels": "a\0: b"}):
        answer = send("/tasks/new", **FORM | fields)
        assert answer.status_code == 422, fields
        assert "U+0000" in answer.text
    task = register()
    assert send(f"/tasks/{task['id']}/edit", **FORM, name="x", version="9" * 5000).status_code == 303


@pytest.mark.parametrize(("name", "shown"), [("BILLING", "BILLING"), ("<b>;x", "NAME")])
def test_a_missing_secret_shows_the_command_that_sets_it(send, name, shown):
    call = {"what": "url", "url": "https://api.example.com/", "headers": f"X-Token: {{{{secret.{name}}}}}"}
    page = send("/tasks/new", **FORM | call).text
    assert f"<code>punctual secrets set {shown} --host api.example.com</code>" in page
    assert ("`punctual" in page, "GET /" in page, "<b>;" in page) == (False, False, False)


@pytest.mark.parametrize(
    ("max_lost", "sentence"),
    [
        (None, "After a crash or a server stop, a run may start again"),
        (0, "A crash or a server stop counts as a failed attempt."),
        (1, "1 repeat after a crash. After a server stop, a run starts again."),
    ],
)
def test_the_summary_says_whether_a_stop_repeats_a_run(browser, register, max_lost, sentence):
    task = register(retry={"max_lost": max_lost})
    assert sentence in browser.get(f"/tasks/{task['id']}/edit").text


@pytest.mark.parametrize(("time", "end"), [("", "22:59:59.999"), ("18:00", "17:00:00.000")])
def test_a_task_first_runs_at_its_start_and_still_runs_on_its_last_day(client, send, browser, time, end):
    period = {"starts_at": "2090-01-08T09:00", "ends_at": "2090-01-31", "ends_time": time}
    address = send("/tasks/new", **FORM | PARIS | period).headers["Location"]
    task = client.get(f"/api/v1{address}").json
    assert (task["next_run_at"], task["ends_at"]) == ("2090-01-08T08:00:00.000Z", f"2090-01-31T{end}Z")
    send(f"{address}/edit", **form_values_of(browser.get(f"{address}/edit").text) | {"save": "yes"})
    assert client.get(f"/api/v1{address}").json == task


@pytest.mark.parametrize(("anchor", "first"), [("", "09:10"), ("2020-01-01T00:45", "09:45")])
def test_a_new_start_moves_an_interval_unless_its_first_run_was_chosen(client, send, browser, anchor, first):
    address = send("/tasks/new", **FORM | {"anchor": anchor}).headers["Location"]
    shown = form_values_of(browser.get(f"{address}/edit").text)
    send(f"{address}/edit", **shown | {"starts_at": "2090-01-08T09:10", "save": "yes"})
    assert client.get(f"/api/v1{address}").json["next_run_at"] == f"2090-01-08T{first}:00.000Z"


def test_the_form_removes_all_contacts_and_options_to_notify_nobody(client, send, browser, register):
    task = register(notify={"webhook": "https://example.com/a", "after_failures": 3, "runs": "all", "slow_after": 9})
    address = f"/tasks/{task['id']}"
    shown = form_values_of(browser.get(f"{address}/edit").text)
    emptied = {"notify": "nobody", "notify_webhook": "", "notify_runs": "none", "notify_slow_after": ""}
    send(f"{address}/edit", **shown | emptied | {"notify_after_failures": "", "save": "yes"})
    notify = client.get(f"/api/v1{address}").json["notify"]
    assert {name: value for name, value in notify.items() if value} == {"after_failures": 1, "runs": "none"}


def test_the_form_removes_an_emptied_contact_without_a_warning(client, send, browser):
    address = send("/tasks/new", **FORM | {"notify_webhook": "https://example.com/a"}).headers["Location"]
    shown = form_values_of(browser.get(f"{address}/edit").text)
    send(f"{address}/edit", **shown | {"notify_webhook": "", "save": "yes"})
    assert "no longer has these contacts" not in browser.get(address).text
    assert client.get(f"/api/v1{address}").json["notify"]["webhook"] is None


@pytest.mark.parametrize("kinds", [["failed", "late"], []])
def test_the_form_sets_keeps_and_removes_from_end_reports_and_slow_after(client, browser, send, register, kinds):
    task = register(schedule={"type": "interval", "every": 60}, notify={"on": kinds})
    address = f"/tasks/{task['id']}"

    def save(without=(), **typed):
        shown = form_values_of(browser.get(f"{address}/edit").text)
        fields = {name: value for name, value in shown.items() if name not in without}
        assert send(f"{address}/edit", **fields | typed, save="yes").status_code == 303
        saved = client.get(f"/api/v1{address}").json
        return saved["schedule"].get("from_end"), saved["notify"]["runs"], saved["notify"]["slow_after"]

    typed = {"from_end": "y", "notify_runs": "all", "notify_slow_after": "2m", "notify": "default", "notify_on": kinds}
    assert save(**typed) == (True, "all", 120)
    assert save(every="7", notify_remind_after="1h") == (True, "all", 120)
    assert not re.search("Skip next run|Backfill", browser.get(address).text)
    assert save(["from_end"], notify_runs="none", notify_slow_after="") == (None, "none", None)
