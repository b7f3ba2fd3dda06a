"""Categories and warnings of calendars, the effect of an edit, `working_day`, and lists of days."""

import io
from datetime import UTC, datetime

import pytest
from sqlalchemy import text
from support.api_calls import BASE, assert_error
from support.browsing import add_node, form_values_of

from app import db
from app.monitoring import releases
from beat.routines import calendar_renewal

OFFICE = f"{BASE}/calendars/office"
MONTHLY = {"type": "cron", "expression": "0 9 1 * *", "timezone": "Europe/Berlin", "calendar": "office"}


@pytest.fixture(autouse=True)
def in_december(set_clock, monkeypatch):
    instant = datetime(2026, 12, 20, tzinfo=UTC)
    set_clock(f"timestamptz '{instant.isoformat()}'")
    monkeypatch.setattr("app.clock.now", lambda: instant)


def warnings(client, **fields):
    answer = client.put(OFFICE, json=fields)
    assert answer.status_code in {200, 201}, answer.text
    return " ".join(answer.json["warnings"])


def days(client, task, count):
    return [slot[:10] for slot in client.get(f"{BASE}/tasks/{task['id']}/upcoming?count={count}").json["slots"]]


def test_a_category_closes_the_days_that_its_warning_names(client):
    def is_closed():
        return "2027-12-24" in [day["date"] for day in client.get(f"{OFFICE}?year=2027").json["days"]]

    assert "de_facto of SE would also close Christmas Eve (2026-12-24)" in warnings(client, holidays="SE")
    assert not is_closed()
    assert (warnings(client, holidays="SE", categories=["De_Facto"]), is_closed()) == ("", True)
    refused = client.put(OFFICE, json={"holidays": "SE", "categories": ["banks"]})
    assert "Its categories are: bank, de_facto" in assert_error(refused, 422, "invalid")["categories"][0]


def test_warnings_name_the_days_of_regions_and_provisional_years(client):
    assert "Easter Monday (2027-03-29)" in warnings(client, holidays="GB")
    assert "Easter Monday" not in warnings(client, holidays="GB", closed=["2027-03-29", "2028-04-17"])
    assert "bridge days and working weekends are not announced" in warnings(client, holidays="CN")
    assert 2026 < client.get(OFFICE).json["provisional_from"] < 2036


def test_a_calendar_keeps_the_days_of_a_dropped_region_and_stays_editable(client, browser, register):
    warnings(client, holidays="SE")
    register(schedule=MONTHLY)
    with db.transaction() as session:
        session.execute(text("UPDATE calendars SET holidays = 'SE-GONE', renewed_at = '2026-01-01'"))
    assert calendar_renewal.renew_holidays() == 1
    assert "no longer updated" in browser.get("/").text
    assert "SE has no region 'GONE'" in warnings(client, holidays="SE-GONE", closed=["2027-02-01"])
    assert "Epiphany" in client.get(f"{OFFICE}?year=2027").text
    assert_error(client.put(f"{OFFICE}2", json={"holidays": "SE-GONE"}), 422, "invalid")


def test_the_weekend_may_be_written_in_any_case(client):
    assert client.put(OFFICE, json={"weekend": ["Sat", "fri"]}).json["weekend"] == ["FRI", "SAT"]


@pytest.mark.parametrize(
    ("number", "expression", "expected", "words"),
    [
        (3, "0 9 1 * *", ["2027-01-06", "2027-02-03"], "At 09:00 on the 3rd working day of every month in office"),
        (-1, "0 9 * * *", ["2026-12-31", "2027-01-29"], "At 09:00 on the last working day of every month in office"),
        (1, "0 9 15 1,4 *", ["2027-01-04", "2027-04-01"], "moved to the month's 1st working day in office"),
    ],
)
def test_a_task_runs_on_a_working_day_of_the_month(client, register, number, expression, expected, words):
    warnings(client, holidays="DE")
    schedule = MONTHLY | {"expression": expression, "working_day": number}
    assert days(client, register(schedule=schedule), 2) == expected
    assert words in client.post(f"{BASE}/schedules/preview", json={"schedule": schedule}).json["description"]


@pytest.mark.parametrize(
    "fields", [{"working_day": 0}, {"working_day": "3"}, {"on_closed": "next"}, {"calendar": None}], ids=str
)
def test_a_wrong_working_day_is_refused(client, fields):
    warnings(client)
    body = {"target": "debug.echo", "schedule": MONTHLY | {"working_day": 3} | fields}
    assert "working_day" in assert_error(client.post(f"{BASE}/tasks", json=body), 422, "invalid")["schedule"]


@pytest.fixture
def new_fields(monkeypatch):
    """Treat two fields as if this release had added them."""
    categories = releases.Feature(releases.CURRENT, "calendar", ("categories",))
    working_day = releases.Feature(releases.CURRENT, "task", ("schedule", "working_day"))
    monkeypatch.setattr(releases, "FEATURES", [categories, working_day])


@pytest.mark.usefixtures("new_fields")
def test_the_new_fields_are_refused_while_the_previous_release_runs(client):
    warnings(client)
    add_node("beat", "beat@old", release=releases.PREVIOUS)
    task = client.post(f"{BASE}/tasks", json={"target": "debug.echo", "schedule": MONTHLY | {"working_day": 3}})
    for answer in (task, client.put(OFFICE, json={"holidays": "SE", "categories": ["de_facto"]})):
        assert "beat@old runs an earlier release" in answer.text


@pytest.mark.usefixtures("new_fields")
def test_no_other_request_stores_a_working_day_while_the_previous_release_runs(client, browser, send, register):
    warnings(client)
    schedule = MONTHLY | {"working_day": 3}
    task, deleted = register(name="existing", schedule=schedule), register(schedule=schedule)
    address = f"/tasks/{task['id']}"
    client.patch(BASE + address, json={"schedule": {"type": "cron", "working_day": None}})
    client.delete(f"{BASE}/tasks/{deleted['id']}")
    add_node("beat", "beat@old", release=releases.PREVIOUS)
    new = {"name": "new", "target": "debug.echo", "schedule": schedule}
    changed = new | {"name": "existing"}
    form = form_values_of(browser.get(f"{address}/edit").text) | {"working_day": "3"}
    for answer in (
        client.post(f"{BASE}/tasks/bulk", json={"items": [new]}),
        client.post(f"{BASE}/tasks/import", json={"items": [new]}),
        client.post(f"{BASE}/tasks/import", json={"items": [new | {"origin": {"id": deleted["id"]}}]}),
        client.post(f"{BASE}/tasks/import", json={"items": [changed]}),
        client.put(f"{BASE}/tasks/by-name/new", json=new),
        client.put(f"{BASE}/tasks/by-name/existing", json=changed),
        client.patch(BASE + address, json={"schedule": {"type": "cron", "working_day": 3}}),
        client.patch(BASE + address, json={"schedule": schedule, "args": [1]}),
        client.post(f"{BASE}{address}/restore", json={"version": task["version"]}),
        client.post(f"{BASE}/tasks/{deleted['id']}/restore", json={}),
        send(f"{address}/edit", **form, save="1"),
    ):
        assert (answer.status_code, "beat@old runs an earlier release" in answer.text) == (422, True), answer.text


def test_the_task_form_sets_and_removes_the_working_day(client, browser, send, register):
    warnings(client)
    address = f"/tasks/{register(schedule=MONTHLY | {'on_closed': 'next'})['id']}"
    for typed, expected in [("-1", -1), ("", None)]:
        send(
            f"{address}/edit", **form_values_of(browser.get(f"{address}/edit").text) | {"working_day": typed}, save="1"
        )
        assert client.get(BASE + address).json["schedule"].get("working_day") == expected


@pytest.mark.parametrize(
    ("expression", "on_closed", "path", "expected"),
    [
        ("0 9 L * *", "next", "{{scheduled_for:%m}}", "that of 2027-01-31 runs on 2027-02-01"),
        ("0 9 1 * *", "previous", "", "that of 2027-05-01 runs on 2027-04-30"),
        ("0 9 L * *", "next", "{{planned_for:%m}}", None),
        ("0 9 25 * *", "next", "", None),
        ("0 9 * * *", "next", "", None),
    ],
)
def test_saving_warns_if_a_move_can_cross_a_month(client, register, expression, on_closed, path, expected):
    warnings(client)
    schedule = MONTHLY | {"expression": expression, "on_closed": on_closed}
    task = register(target="http.request", kwargs={"url": f"https://example.com/{path}"}, schedule=schedule)
    assert [expected in warning for warning in task.get("warnings", ())] == ([True] if expected else [])


def test_an_edit_and_its_dry_run_name_the_affected_tasks(client, punctual, register, send, monkeypatch):
    monkeypatch.setattr("app.tasks.calendars.calendar_effects.MAX_TIME", 60)  # for a slow machine
    warnings(client)
    payroll = register(name="payroll", schedule=MONTHLY | {"expression": "0 9 29 * *", "on_closed": "previous"})
    client.post(f"{BASE}/tasks/{payroll['id']}/skip", json={"slot": "2027-01-29T08:00:00Z"})
    register(name="report", schedule=MONTHLY | {"expression": "0 7 * * FRI"})
    register(name="untouched", schedule=MONTHLY)
    before = client.get(OFFICE).json
    answer = client.put(f"{OFFICE}?dry_run=1", json={"closed": ["2027-01-29"]}).json
    assert [(task["name"], task["before"], task["after"]) for task in answer["affected_tasks"]] == [
        ("payroll", "2027-01-29T08:00:00.000Z", "2027-01-28T08:00:00.000Z"),
        ("report", "2027-01-29T06:00:00.000Z", None),
    ]
    shown = send("/calendars/office/edit", closed="2027-01-29", preview="yes").text
    assert ("payroll" in shown, "untouched" in shown, client.get(OFFICE).json) == (True, False, before)
    assert punctual("calendars", "set", "office", "--closed", "2027-01-29").stderr.splitlines() == [
        "Affected tasks: 2",
        "  payroll: the skipped run of 2027-01-29 09:00 moves to 2027-01-28 09:00",
        "  report: the run of 2027-01-29 07:00 is left out",
    ]
    assert "07:00 is added" in punctual("calendars", "set", "office", "--reset", "2027-01-29").stderr


def test_the_command_line_shows_the_refusal_of_a_day_as_the_server_words_it(client, punctual):
    [message] = client.post("/api/v1/schedules/days", json={"text": "01/02/2090"}).json["errors"]["text"]
    assert ("--date-order" in message, "Line" in message) == (True, False)
    assert f"--closed: {message}" in punctual("calendars", "set", "office", "--closed", "01/02/2090", code=2).stderr


def test_the_command_line_loads_days_and_names_mistakes(ask, punctual, tmp_path):
    file = tmp_path / "days.csv"
    file.write_bytes("Datum;Grund\r\n24.12.2027;Büro zu\r\n".encode("cp1252"))
    assert "Save it as UTF-8" in punctual("calendars", "set", "office", "--closed-file", str(file), code=2).stderr
    file.write_text(file.read_text("cp1252"), "utf-8-sig")
    saved = ask("calendars", "set", "office", "--closed-file", str(file), "--closed", "2027-12-30..2027-12-31")
    assert saved["closed"] == ["2027-12-24", "2027-12-30", "2027-12-31"]
    refused = punctual("calendars", "set", "office", "--closed", "2027-02-30", code=2)
    assert "--closed: “2027-02-30”: this date does not exist" in refused.stderr
    assert "Created calendar ofice. If you meant office," in punctual("calendars", "set", "ofice").stderr


def test_the_form_reads_pasted_days_and_a_file(client, send):
    event = b"BEGIN:VCALENDAR\nBEGIN:VEVENT\nDTSTART;VALUE=DATE:20271231\nEND:VEVENT\nEND:VCALENDAR"
    pasted = "Date,Reason\r\n2027/12/24,Office closed\r\n27.12.2027,Stocktaking"
    send("/new-calendar", name="office", closed=pasted, closed_file=(io.BytesIO(event), "days.ics"))
    assert client.get(OFFICE).json["closed"] == ["2027-12-24", "2027-12-27", "2027-12-31"]


def test_a_dry_run_lists_the_coming_days_with_their_names(punctual, tmp_path):
    file = tmp_path / "days.csv"
    file.write_text("Date,Reason\n2026-05-15,Bridge day\n2027-12-24,Eve\x1b[J\n")
    words = ("calendars", "set", "office", "--closed-file", str(file))
    shown = punctual(*words, "--dry-run")
    assert "2 days read, 1 still to come\n  Fri 2027-12-24  Eve" in shown.stderr
    assert ("Eve" in shown.stdout, "\x1b" in shown.stderr) == (False, False)
    assert punctual(*words).stderr == "Created calendar office.\n"


def test_a_calendar_warns_once_its_own_days_have_passed(client, browser, register):
    assert warnings(client, closed=["2026-05-15", "2026-12-20"]) == ""
    assert "have all passed, the last on 2026-05-15" in warnings(client, closed=["2026-05-15"])
    register(schedule=MONTHLY)
    assert "have all passed" in browser.get("/").text


@pytest.mark.slow
def test_a_calendar_and_its_form_accept_the_longest_list(client, send):
    listed = "\n".join(f"{year}-01-01 to {year}-12-31" for year in range(2027, 2054)) + "\n2054-01-01 to 2054-05-18"
    closed = client.post(f"{BASE}/schedules/days", json={"text": listed}).json["days"]
    assert len(client.put(OFFICE, json={"closed": closed}).json["closed"]) == 10_000
    assert_error(client.put(OFFICE, json={"closed": [*closed, "2060-01-01"]}), 422, "invalid")
    pasted = "\n".join(f"{day} {'x' * 64}" for day in closed)
    assert send("/calendars/office/edit", closed=pasted).status_code == 303
    assert "more than 10,000 days" in send("/calendars/office/edit", closed=f"{pasted}\n2060-01-01").text
    assert "up to 1 MiB. Nothing was saved" in send("/calendars/office/edit", closed=pasted * 5).text
