"""The forms of tasks and calendars store what was typed, change only that, and notice the changes of others."""

import io
from itertools import count

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from support.browsing import FORM, form_values_of
from support.views import words

from app import db
from app.models import Target

REQUEST = {"target": "http.request", "kwargs": {"url": "https://example.com/a"}}
ZONES = st.sampled_from(["UTC", "Europe/Paris", "America/St_Johns"])
TEXTS = st.sampled_from(["plain", " padded ", "two\nlines", "a, b:c", "<é&>", "007"])
DURATIONS = st.sampled_from([1.5, 10, 30, 60, 7200])


def some(required=None, **optional):
    """Return objects with these values, and with any of the optional ones."""
    as_strategies = {name: each if hasattr(each, "map") else st.just(each) for name, each in (required or {}).items()}
    return st.fixed_dictionaries(as_strategies, optional=optional)


def one_of(*values):
    return st.sampled_from(values)


SCHEDULES = {
    "now": some({"type": "now"}),
    "once": some({"type": "once", "at": one_of("2090-10-29T01:30:00.250Z", "2090-01-01T00:00:00Z")}),
    "interval": some({"type": "interval", "every": DURATIONS}, anchor=one_of("2026-01-01T00:00:00.125Z")),
    "fixed delay": some({"type": "interval", "every": DURATIONS, "from_end": True}),
    "cron": some(
        {"type": "cron", "expression": one_of("30 7 * * 1-5", "0 0 L * *", "*/5 * * * *", "@daily", "0 9 * * sun,mon")},
        timezone=ZONES,
        also=one_of(["0 10 * * SAT"]),
        calendar=one_of("office"),
    ),
    "rrule": some({"type": "rrule", "rule": "FREQ=DAILY", "starts": "2026-10-25T01:30:00Z"}, timezone=ZONES),
    "after": some({"type": "after", "task": "upstream"}, on=one_of("failed", "ended")),
    "manual": some({"type": "manual"}),
}
CALLS = {
    "http.request": some(
        {"url": "https://example.com/a"},
        method=one_of("GET", "POST"),
        timeout=DURATIONS,
        headers=one_of({}, {"Accept": "text/html"}),
        json=one_of({"n": 1.0}, [True]),
        expect=one_of([200, 404]),
    ),
    "shell.run": some(
        {"argv": one_of(["df", "-h"], ["sh", "-c", "a | b"], ["echo", "two\nlines"])},
        env=one_of({}, {"LANG": "C"}),
        cwd=one_of("/srv"),
        keep_daemons=st.booleans(),
    ),
    "debug.echo": some(text=TEXTS, n=one_of(1, 1.0, True, None)),
    "upstream.wait": some({"tasks": ["upstream"]}),
}
SETTINGS = some(
    description=TEXTS,
    labels=some(team=TEXTS, env=TEXTS),
    timeout=DURATIONS,
    priority=st.integers(0, 9),
    overlap=one_of("skip", "queue", "allow"),
    expires=DURATIONS,
    retry=some(max_attempts=one_of(1, 3), max_lost=one_of(0, 1), backoff=one_of(0.25, 5), jitter=st.booleans()),
    catchup=some(policy=one_of("all", "latest"), window=DURATIONS),
    notify=some(on=one_of([], ["late", "failed"]), after_failures=one_of(1, 3), remind_after=one_of(0, 7200)),
)
EDITS = [
    ("description", "Edited", "description", "Edited"),
    ("priority", "2", "priority", 2),
    ("backoff_max", "900", "retry.backoff_max", 900),
    ("catchup_window", "99", "catchup.window", 99),
    ("notify_slow_after", "20m", "notify.slow_after", 1200),
    ("labels", "{}\r\nnew: one", "labels.new", "one"),
    ("url", "https://example.com/b", "kwargs.url", "https://example.com/b"),
    ("cwd", "/opt", "kwargs.cwd", "/opt"),
    ("unit", "86400", "schedule.every", None),
    ("outcome", "succeeded", "schedule.on", "succeeded"),
    ("rule", "FREQ=WEEKLY", "schedule.rule", "FREQ=WEEKLY"),
]
"""An input, its new text, the path that it changes, and the new value if it is the same for all tasks."""

DERIVED = ("version", "updated_at", "next_run_at", "schedule_description", "warnings")


def paths(task):
    found = {}
    for name, value in task.items():
        if isinstance(value, dict):
            found |= {f"{name}.{key}": repr(part) for key, part in value.items()}
        elif name not in DERIVED:
            found[name] = repr(value)
    return found


@pytest.fixture
def edit(browser):
    """Open a form. Return its values, and a function that saves it with other texts."""

    def edit(address):
        values = form_values_of(browser.get(address).text)
        return values, lambda **texts: browser.post(address, data=values | {"save": "yes"} | texts)

    return edit


@pytest.mark.parametrize("rounds", [4, pytest.param(40, marks=pytest.mark.slow)])
def test_an_edit_of_one_field_leaves_all_others_unchanged(client, register, edit, rounds):
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "signature": "()", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", **known))
        parameter = {"name": "tasks", "kind": "keyword_only", "default": None, "annotation": None, "names_tasks": True}
        session.merge(Target(name="upstream.wait", parameters=[parameter], **known))
    client.put("/api/v1/calendars/office", json={})
    register(name="upstream")
    numbers = count()

    def check(data, kind, target):
        fields = data.draw(SETTINGS) | {"target": target, "kwargs": data.draw(CALLS[target])}
        if kind == "fixed delay":
            fields = {name: value for name, value in fields.items() if name not in {"overlap", "catchup"}}
        task = register(name=f"task {next(numbers)}", schedule=data.draw(SCHEDULES[kind]), **fields)
        values, save = edit(f"/tasks/{task['id']}/edit")
        applies = {"url": values["what"] == "url", "cwd": values["what"] == "command"}
        applies |= {"unit": values["kind"] == "interval", "outcome": kind == "after", "rule": kind == "rrule"}
        applies["notify_slow_after"] = task["notify"] is not None
        name, text, path, value = data.draw(st.sampled_from([each for each in EDITS if applies.get(each[0], True)]))
        before = paths(client.get(f"/api/v1/tasks/{task['id']}").json)
        answer = save(**{name: text.format(values[name])})
        assert answer.status_code == 303, words(answer.text.partition('id="errors"')[2])[:300]
        after = paths(client.get(f"/api/v1/tasks/{task['id']}").json)
        assert after == before | {path: after[path] if value is None else repr(value)}

    @settings(max_examples=rounds, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
    @given(st.data())
    def check_each_kind(data):
        for kind in SCHEDULES:
            check(data, kind, data.draw(st.sampled_from(list(CALLS))))

    check_each_kind()


def test_another_url_keeps_the_timeout_of_its_request(client, register, edit):
    task = register(target="http.request", kwargs={"url": "https://example.com/a", "timeout": 60}, timeout=10)
    _, save = edit(f"/tasks/{task['id']}/edit")
    save(url="https://example.com/b")
    saved = client.get(f"/api/v1/tasks/{task['id']}").json
    assert (saved["kwargs"], saved["timeout"]) == ({"url": "https://example.com/b", "timeout": 60}, 10)


def test_the_default_policy_after_an_outage_can_be_chosen_again(client, register, edit):
    task = register(catchup={"policy": "all"})
    _, save = edit(f"/tasks/{task['id']}/edit")
    save(catchup_policy="")
    assert client.get(f"/api/v1/tasks/{task['id']}").json["catchup"]["policy"] == "latest"


def test_changes_of_other_fields_are_no_conflict_and_stay(client, register, edit):
    task = register()
    address = f"/api/v1/tasks/{task['id']}"
    _, save = edit(f"/tasks/{task['id']}/edit")
    assert client.post(f"{address}/skip", json={}).status_code == 200
    client.patch(address, json={"description": "theirs"})
    assert save(labels="team: billing").status_code == 303
    saved = client.get(address).json
    assert (saved["labels"], saved["description"]) == ({"team": "billing"}, "theirs")


def test_a_conflict_overwrites_only_the_field_that_it_names(client, register, edit):
    task = register(**REQUEST)
    address = f"/api/v1/tasks/{task['id']}"
    _, save = edit(f"/tasks/{task['id']}/edit")
    client.patch(address, json={"description": "theirs", "kwargs": {"url": "https://example.com/theirs"}})
    refused = save(url="https://example.com/mine")
    assert "Saving it overwrites: What should run." in refused.text
    assert save(**form_values_of(refused.text)).status_code == 303
    saved = client.get(address).json
    assert (saved["kwargs"], saved["description"]) == ({"url": "https://example.com/mine"}, "theirs")


@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ("team:billing env:prod", {"team": "billing", "env": "prod"}),
        ("team:billing, env:prod", {"team": "billing", "env": "prod"}),
        (
            "owner: Jane Doe\r\ndocs: see https://a.example at 10:30",
            {"owner": "Jane Doe", "docs": "see https://a.example at 10:30"},
        ),
        ("team: billing env: prod", None),
        ("team:billing team:sales", None),
    ],
)
def test_labels_are_stored_as_typed_or_refused(client, send, text, labels):
    answer = send("/tasks/new", **FORM, labels=text)
    if labels is None:
        assert 'id="labels-problem"' in answer.text
    else:
        assert client.get(f"/api/v1{answer.location}").json["labels"] == labels


def test_a_pasted_command_leaves_no_settings_of_the_previous_one(edit):
    _, save = edit("/tasks/new")
    first = save(curl="curl -m 2 --retry 5 --retry-delay 7 https://example.com/a", timeout="45")
    assert "The curl command has filled in the fields" in first.text
    second = save(**form_values_of(first.text) | {"curl": "curl -X POST https://example.com/b", "backoff_max": "8"})
    values = form_values_of(second.text)
    expected = {"method": "POST", "timeout": "45", "max_attempts": "", "backoff": "5", "backoff_max": "8"}
    assert {name: values[name] for name in expected} == expected


def test_a_calendar_keeps_the_day_that_somebody_else_added(client, edit):
    address = "/api/v1/calendars/office"
    client.put(address, json={"closed": ["2090-01-02"]})
    _, save = edit("/calendars/office/edit")
    client.put(address, json={"closed": ["2090-01-02", "2090-01-03"]})
    refused = save(closed="2090-01-02\r\n2090-01-04")
    assert "Saving it overwrites: Closed days." in refused.text
    assert save(open="2090-01-07").status_code == 303
    saved = client.get(address).json
    assert (saved["closed"], saved["open"]) == (["2090-01-02", "2090-01-03"], ["2090-01-07"])
    assert save(**form_values_of(refused.text)).status_code == 303
    saved = client.get(address).json
    assert (saved["closed"], saved["open"]) == (["2090-01-02", "2090-01-04"], ["2090-01-07"])


def test_a_new_calendar_overwrites_no_other(client, edit):
    client.put("/api/v1/calendars/office", json={"closed": ["2090-01-02"]})
    _, save = edit("/new-calendar")
    assert "Another calendar has this name" in save(name="office").text
    assert client.get("/api/v1/calendars/office").json["closed"] == ["2090-01-02"]


def test_the_preview_of_named_days_says_that_their_names_are_not_saved(edit):
    _, save = edit("/new-calendar")
    event = "BEGIN:VEVENT\nDTSTART;VALUE=DATE:20900102\nSUMMARY:Stocktaking\nEND:VEVENT"
    file = io.BytesIO(f"BEGIN:VCALENDAR\n{event}\nEND:VCALENDAR\n".encode())
    assert "Only the dates are saved, not their names." in save(name="office", closed_file=(file, "days.ics")).text


def test_a_function_of_a_project_is_an_ordinary_target(client, browser, edit):
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "signature": "()", "last_seen_at": db.now(session)}
        session.merge(Target(name="shop/app.jobs:*", **known))
    assert "<option>shop/app.jobs:</option>" in browser.get("/tasks/new").text
    _, save = edit("/tasks/new")
    call = {"what": "celery", "target": "shop/app.jobs:nightly", "kwargs": '{"text": "{{run}}"}'}
    assert "Did you mean shop/app.jobs:*" not in save(**call | {"target": "shop/app.job:nightly"}).text
    address = save(**call).location
    _, save = edit(f"{address}/edit")
    save(args="[1]")
    task = client.get(f"/api/v1{address}").json
    assert (task["target"], task["args"], task["kwargs"]) == ("shop/app.jobs:nightly", [1], {"text": "{{run}}"})


def test_a_second_click_on_delete_ends_on_the_calendar_list(client, send):
    client.put("/api/v1/calendars/office", json={})
    assert [send("/calendars/office/delete", once="1").location for _ in range(2)] == ["/calendars"] * 2


@pytest.mark.parametrize(
    ("texts", "problem"),
    [({}, "This requires a calendar"), ({"calendar": "office", "working_day": "3"}, "This is never a closed day")],
)
def test_a_choice_for_closed_days_without_an_effect_is_refused(client, register, edit, texts, problem):
    client.put("/api/v1/calendars/office", json={})
    task = register(schedule={"type": "cron", "expression": "0 9 1 * *"})
    _, save = edit(f"/tasks/{task['id']}/edit")
    assert problem in save(on_closed="next", **texts).text


def test_removing_a_calendar_removes_its_choice_for_closed_days(client, register, edit):
    client.put("/api/v1/calendars/office", json={})
    task = register(schedule={"type": "cron", "expression": "0 9 1 * *", "calendar": "office", "on_closed": "next"})
    _, save = edit(f"/tasks/{task['id']}/edit")
    assert save(calendar="").status_code == 303
    assert "on_closed" not in client.get(f"/api/v1/tasks/{task['id']}").json["schedule"]
