"""Calendars and several expressions in the API, the command line, files, the decorator and the forecast."""

import asyncio
import json
from datetime import UTC, date, datetime, timedelta

import pytest
from sqlalchemy import text
from support.api_calls import BASE, assert_error
from support.browsing import KEY
from support.firing import now

import punctual as package
from app import db
from app.forecast import agenda, batches
from app.tasks.calendars import calendar_days
from punctual import declarations
from workers.apps import remote_api

OFFICE = f"{BASE}/calendars/office"
DAILY = {"type": "cron", "expression": "0 7 * * *", "timezone": "Europe/Berlin", "calendar": "office"}
PAYROLL = DAILY | {"expression": "0 7 25 * *", "on_closed": "previous"}
WEEK = list(calendar_days.WEEKDAYS)

FILE = """
- kind: calendar
  name: office
  holidays: NO
  closed: [2031-12-24]
- name: payroll
  target: debug.echo
  schedule: {type: cron, expression: "0 7 25 * *", also: ["0 8 10 * *"], calendar: office, on_closed: previous}
"""


@pytest.fixture
def office(client):
    answer = client.put(OFFICE, json={"holidays": "DE-BY", "closed": ["2021-12-24"]})
    assert answer.status_code == 201, answer.text
    return answer.json


@pytest.fixture
def in_december(set_clock, monkeypatch):
    """Stop the clocks on Monday, 20 December 2021."""
    instant = datetime(2021, 12, 20, tzinfo=UTC)
    set_clock(f"timestamptz '{instant.isoformat()}'")
    monkeypatch.setattr("app.clock.now", lambda: instant)


def test_a_calendar_is_created_changed_and_deleted_with_entries_in_the_audit_log(client, office):
    assert client.get(f"{BASE}/calendars").json == {"items": [office]}
    assert date.fromisoformat(office["known_until"]).year > now().year + 5
    assert client.put(OFFICE, json={"holidays": "DE-BY", "closed": ["2021-12-24"]}).json == office
    changed = client.put(OFFICE, json={"holidays": "DE-BY", "weekend": ["SUN", "MON"]})
    assert (changed.status_code, changed.json["weekend"], changed.json["closed"]) == (200, ["MON", "SUN"], [])
    assert client.delete(OFFICE).status_code == 204
    assert_error(client.get(OFFICE), 404, "not_found")
    entries = client.get(f"{BASE}/audit?subject=calendar&subject_id=office").json["items"]
    assert [entry["action"] for entry in entries] == ["delete", "change", "create"]
    assert entries[1]["before"] == {"weekend": None, "closed": ["2021-12-24"]}


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"holidays": "Germany"}, "Did you mean DE?"),
        ({"holidays": "DE-XX"}, "Its regions are: BB, BE"),
        ({"holidays": "DE\0"}, "U+0000"),
        ({"weekend": ["Sunday"]}, "Must be one of: MON"),
        ({"closed": ["24.12.2027"]}, "such as 2027-12-24"),
        ({"closed": ["2027-02-30"]}, "does not exist"),
        ({"open": ["0027-12-24"]}, "years 2000 to 2099"),
        ({"closed": ["2027-12-24"], "open": ["2027-12-24"]}, "also a closed day"),
    ],
    ids=str,
)
def test_an_error_names_cause_and_fix(client, fields, words):
    assert words in json.dumps(assert_error(client.put(OFFICE, json=fields), 422, "invalid"))


def test_a_calendar_in_use_cannot_be_deleted(client, office, register):
    task = register(name="payroll", schedule=PAYROLL)
    client.post(f"{BASE}/tasks/{task['id']}/pause")
    assert "'payroll'" in client.delete(OFFICE).json["message"]
    assert client.get(OFFICE).json["tasks"] == 1
    changed = client.patch(f"{BASE}/tasks/{task['id']}", json={"schedule": {"type": "cron", "calendar": None}})
    assert changed.json["schedule"].keys() == {"type", "expression", "timezone"}
    assert client.delete(OFFICE).status_code == 204
    refused = client.patch(f"{BASE}/tasks/{task['id']}", json={"schedule": PAYROLL})
    assert "Unknown calendar 'office'" in assert_error(refused, 422, "invalid")["schedule"]["calendar"][0]


def test_only_unrestricted_editors_change_calendars(client, office, register, make_key):
    def call(method, key):
        return client.open(
            OFFICE,
            method=method,
            json={} if method == "PUT" else None,
            headers={"Authorization": f"Bearer {key['key']}"},
        )

    register(schedule=DAILY)
    register(schedule=DAILY, labels={"team": "a"})
    restricted = make_key("editor", labels={"team": "a"})
    assert call("GET", restricted).json["tasks"] == 1
    for key in (restricted, make_key("operator")):
        assert [call(method, key).status_code for method in ("PUT", "DELETE")] == [403, 403]
    assert call("PUT", make_key("editor")).json["tasks"] == 2


def test_a_task_that_would_never_run_is_refused_and_the_last_working_day_is_announced(client, browser):
    client.put(OFFICE, json={"weekend": WEEK})
    body = {"target": "debug.echo", "schedule": DAILY}
    assert "working days" in assert_error(client.post(f"{BASE}/tasks", json=body), 422, "invalid")["schedule"][0]
    last_day = str(now().date() + timedelta(days=30))
    client.put(OFFICE, json={"weekend": WEEK, "open": [last_day]})
    [warning] = client.post(f"{BASE}/tasks", json=body).json["warnings"]
    assert last_day in warning
    assert warning in browser.get("/").text


@pytest.mark.usefixtures("in_december", "office")
def test_previews_explain_the_closed_days(client, punctual):
    answer = client.post(f"{BASE}/schedules/preview", json={"schedule": PAYROLL, "count": 2}).json
    assert answer["slots"] == ["2021-12-23T06:00:00.000Z", "2022-01-25T06:00:00.000Z"]
    assert answer["closed_days"] == [
        {"slot": "2021-12-25T06:00:00.000Z", "moved_to": "2021-12-23T06:00:00.000Z", "reason": "Christmas Day"}
    ]
    assert punctual(
        "preview", "0 7 * * FRI", "--also", "0 8 * * SUN", "--calendar", "office", "--count", "1"
    ).stdout.splitlines() == [
        "Every Friday at 07:00; also every Sunday at 08:00, only on working days of office",
        "2021-12-24T07:00:00+00:00  left out: Own closed day",
        "2021-12-26T08:00:00+00:00  left out: Second Day of Christmas",
        "2021-12-31T07:00:00+00:00",
    ]


@pytest.mark.usefixtures("in_december", "office")
def test_the_forecast_and_the_agenda_follow_calendars_and_all_expressions(register):
    rule = {"type": "rrule", "rule": "FREQ=WEEKLY;BYDAY=SA", "starts": "2021-12-01T10:00:00Z", "calendar": "office"}
    register(name="daily", schedule=DAILY)
    register(name="rule", schedule=rule | {"on_closed": "previous"})
    register(name="twice", schedule={"type": "cron", "expression": "0 1 23 * *", "also": ["0 1,2 * * THU,FRI"]})
    start = datetime(2021, 12, 23, tzinfo=UTC)
    with db.transaction() as session:
        by_minute = agenda.compute(batches.read_first(session, start, 50 * 60).groups, start).by_minute
    assert {minute // 60: entry.examples for minute, entry in by_minute.items()} == {
        **{hour: ["twice"] for hour in (1, 2, 25, 26)},
        6: ["daily"],
        10: ["rule"],
    }


def test_the_command_line_manages_calendars_and_their_tasks(ask, punctual):
    ask("calendars", "set", "office", "--holidays", "de-by", "--closed", "2031-12-24", "--closed", "2031-12-31")
    changed = ask("calendars", "set", "office", "--open", "2031-12-24", "--reset", "2031-12-31", "--weekend", "sun")
    assert [changed[name] for name in ("holidays", "weekend", "closed", "open")] == [
        "de-by",
        ["SUN"],
        [],
        ["2031-12-24"],
    ]
    assert "Epiphany" in punctual("calendars", "show", "office").stdout
    options = ["--cron", "0 7 1 * *", "--also", "0 8 2 * *", "--calendar", "office", "--on-closed", "next"]
    ask("tasks", "create", "--name", "t", "--target", "debug.echo", *options)
    assert "0 7 1 * *; 0 8 2 * * UTC, calendar office (next)" in punctual("tasks", "list").stdout
    plain = ask("tasks", "change", "t", "--cron", "0 7 1 * *", "--calendar", "none", "--also", "none")
    assert plain["schedule"] == {"type": "cron", "expression": "0 7 1 * *", "timezone": "UTC"}
    punctual("calendars", "delete", "office")
    assert ask("calendars", "list") == []


def test_a_file_brings_its_calendars_together_with_its_tasks_or_not_at_all(ask, punctual, tmp_path):
    def apply(text, *options, code=0):
        (tmp_path / "tasks.yaml").write_text(text)
        return punctual("apply", str(tmp_path), "--owner", "hr", *options, code=code)

    assert "create calendar" in apply(FILE, "--check", code=3).stdout
    apply(FILE.replace("debug.echo", "debug.nothing"), code=1)
    assert "task 1: holidays: Unknown holidays" in apply(FILE.replace("NO", "XX"), code=1).stderr
    assert ask("calendars", "list") == []
    apply(FILE)
    assert apply(FILE).stdout == ""
    assert "update calendar" in apply(FILE.replace("12-24", "12-23"), "--check", code=3).stdout
    assert ask("calendars", "list")[0]["closed"] == ["2031-12-24"]
    apply(FILE.replace(', also: ["0 8 10 * *"], calendar: office, on_closed: previous', ""))
    assert ask("tasks", "show", "payroll")["schedule"].keys() == {"type", "expression", "timezone"}


def test_a_complete_export_fills_an_empty_system(ask, punctual, office, register):
    register(name="payroll", schedule=PAYROLL | {"also": ["0 8 10 * *"]})
    exported = punctual("export", "--complete").stdout
    with db.transaction() as session:  # a deleted task would keep its ID
        session.execute(text("DELETE FROM tasks"))
    punctual("calendars", "delete", "office")
    punctual("import", "-", "--dry-run", stdin=exported)
    punctual("import", "-", stdin=exported)
    assert punctual("export", "--complete").stdout == exported
    punctual("import", "-", stdin="".join(f'{{"kind": "calendar", "name": "c{n}"}}\n' for n in range(21)))
    assert len(ask("calendars", "list")) == 22


def test_the_clients_the_decorator_and_celery_calls_use_calendars(url, monkeypatch):
    async def put():
        async with package.AsyncClient(url, KEY) as client:
            return await client.put_calendar("office", {"closed": ["2031-12-24"]})

    assert asyncio.run(put())["closed"] == ["2031-12-24"]
    monkeypatch.setattr(declarations, "declared", [])
    package.schedule("0 7 25 * *", also=["0 8 * * *"], calendar="office", on_closed="next")(object())
    [declared] = declarations.declared
    task = remote_api.create_task.apply(kwargs={"target": "debug.echo"} | declared.fields).get()
    assert task["schedule"] == PAYROLL | {"also": ["0 8 * * *"], "on_closed": "next", "timezone": "UTC"}
    with package.Client(url, KEY) as client:
        days = client.get_calendar("office", year=2031)["days"]
    assert days == [{"date": "2031-12-24", "is_open": False, "reason": "Own closed day"}]
