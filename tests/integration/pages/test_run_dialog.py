"""The dialog that starts a run has the argument fields of the task form."""

import json

import pytest
from support.browsing import HOSTILE, fail_all, form_values_of

from app import db
from app.models import Target

MANUAL = {"type": "manual"}
REQUEST = {
    "url": "https://shop.example/a",
    "headers": {"Authorization": "a-long-secret"},
    "expect": [404],
    "timeout": 7,
}
PARAMETERS = [
    {"name": "shop", "kind": "keyword_only", "annotation": "str", "default": None},
    {"name": "days", "kind": "keyword_only", "annotation": "int", "default": "1"},
    {"name": "token", "kind": "keyword_only", "annotation": "str", "default": "''"},
    {"name": "force", "kind": "keyword_only", "annotation": None, "default": "False"},
]


@pytest.fixture(autouse=True)
def _targets(client):
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "signature": "()", "last_seen_at": db.now(session)}
        for name, parameters in {"http.request": None, "shell.run": None, "rebuild": PARAMETERS}.items():
            session.merge(Target(name=name, parameters=parameters, **known))


def kwargs_of(client, response):
    assert response.status_code == 303
    return client.get(f"/api/v1{response.headers['Location']}").json["kwargs"]


URL = "https://shop.example/a?day=1&token=a-long-secret"
SCRIPT = "PGPASSWORD=a-long-secret dump day=1 | upload --token a-long-secret-2"


@pytest.mark.thorough
@pytest.mark.parametrize("day", ["day=1", "day=22"])
@pytest.mark.parametrize(
    ("target", "stored"),
    [
        ("http.request", {"url": URL, "method": "POST", "body": "password=a-long-secret&day=1"}),
        ("http.request", {"url": URL, "method": "POST", "json": {"db": "pg://a:a-long-secret@db/a?day=1"}}),
        ("shell.run", {"argv": ["mysqldump", "-pa-long-secret", "day=1"], "env": {"DB_PASS": "a-long-secret"}}),
        ("shell.run", {"argv": ["dump", "--password", "a-long-secret 'and more", "day=1"]}),
        ("shell.run", {"argv": ["sh", "-c", SCRIPT]}),
        ("rebuild", {"shop": URL}),
    ],
)
def test_a_masked_text_can_be_edited_around_its_secret(*, client, browser, send, register, target, stored, day):
    task = register(target=target, kwargs=stored, schedule=MANUAL)
    shown = form_values_of(browser.get(f"/tasks/{task['id']}").text)
    assert "a-long-secret" not in str(shown)
    typed = json.loads(json.dumps(shown).replace("day=1", day))
    expected = json.loads(json.dumps(stored).replace("day=1", day))
    assert kwargs_of(client, send(f"/tasks/{task['id']}/run", **typed)) == expected


@pytest.mark.parametrize(
    "command",
    [
        "mysql -h stage -p*** a; mysql -h prod -p*** a; curl https://shop.example/?token=***",
        "mysql -h prod -p*** a; mysql -h stage -p*** a; curl https://other.example/?token=***",
    ],
)
def test_the_secrets_of_a_script_do_not_change_places(client, browser, send, register, command):
    script = "mysql -h prod -pFirst1 a; mysql -h stage -pSecond2 a; curl https://shop.example/?token=Third3"
    task = register(target="shell.run", kwargs={"argv": ["sh", "-c", script]}, schedule=MANUAL)
    shown = form_values_of(browser.get(f"/tasks/{task['id']}").text)
    send(f"/tasks/{task['id']}/run", **shown | {"command": command})
    assert client.get("/api/v1/runs").json["items"] == []


@pytest.mark.parametrize("url", ["https://other.example/a?token=***", "https://shop.example/a?password=***"])
def test_a_mask_does_not_take_its_secret_to_another_place(client, browser, send, register, url):
    task = register(target="http.request", kwargs={"url": URL}, schedule=MANUAL)
    shown = form_values_of(browser.get(f"/tasks/{task['id']}").text)
    send(f"/tasks/{task['id']}/run", **shown | {"url": url})
    assert client.get("/api/v1/runs").json["items"] == []


@pytest.mark.parametrize(
    ("target", "stored", "typed", "changed"),
    [
        ("rebuild", {"token": "a-long-secret"}, {"kw-shop": "007", "kw-days": "3"}, {"shop": "007", "days": 3}),
        ("rebuild", {"shop": HOSTILE}, {}, {}),
        ("rebuild", {"shop": "paris\n"}, {}, {}),
        ("rebuild", {"shop": "paris\u2028rome"}, {}, {}),
        ("shell.run", {"argv": []}, {"kwargs": '{"argv": ["df"]}'}, {"argv": ["df"]}),
        ("http.request", REQUEST, {"method": "POST", "body": "[1]"}, {"method": "POST", "json": [1]}),
        ("shell.run", {"argv": ["df"], "cwd": "/"}, {"command": "du 'a b'"}, {"argv": ["du", "a b"]}),
    ],
)
def test_a_run_gets_the_typed_values_and_keeps_the_others(
    *, client, browser, send, register, target, stored, typed, changed
):
    task = register(target=target, kwargs=stored, schedule=MANUAL)
    text = browser.get(f"/tasks/{task['id']}").text
    shown = form_values_of(text)
    assert typed.keys() <= shown.keys()
    assert "a-long-secret" not in str(shown)
    assert HOSTILE not in text
    assert kwargs_of(client, send(f"/tasks/{task['id']}/run", **shown | typed)) == stored | changed


def test_a_retry_shows_the_arguments_of_its_run_and_drops_an_emptied_one(client, browser, send, register):
    task = register(target="rebuild", kwargs={"shop": "paris", "days": 2})
    run = client.post(f"/api/v1/tasks/{task['id']}/run", json={"kwargs": {"shop": "rome", "days": 5}}).json
    fail_all()
    shown = form_values_of(browser.get(f"/runs/{run['id']}").text)
    assert kwargs_of(client, send(f"/runs/{run['id']}/retry", **shown | {"kw-days": ""})) == {"shop": "rome"}


def test_wrong_values_and_fields_of_an_earlier_target_start_no_run(client, browser, send, register):
    address = f"/tasks/{register(target='rebuild', kwargs={'shop': 'paris'})['id']}"
    shown = form_values_of(browser.get(address).text)
    for typed in ({"kw-days": "many"}, {"kw-shop": ""}, {"kw-force": "no"}):
        assert send(f"{address}/run", **shown | typed).status_code == 422
    client.patch(f"/api/v1{address}", json={"target": "debug.echo"})
    assert send(f"{address}/run", **shown).status_code == 422
    assert client.get("/api/v1/runs").json["items"] == []


@pytest.mark.thorough
def test_a_stored_value_of_another_type_stays_and_is_not_shown_as_the_default(client, browser, send, register):
    address = f"/tasks/{register(target='rebuild', kwargs={'shop': 'paris', 'force': 'False'})['id']}"
    text = browser.get(address).text
    assert '<option value="">See “Arguments as JSON”' in text
    assert kwargs_of(client, send(f"{address}/run", **form_values_of(text)))["force"] == "False"
    assert kwargs_of(client, send(f"{address}/run", **form_values_of(text) | {"kw-force": "False"}))["force"] is False
