"""The pages of API keys and of the audit log."""

import re
from datetime import timedelta
from pathlib import Path

import pytest
from support.browsing import token

from app import clock
from app.enums import Role
from app.schemas import meanings


def test_a_new_key_is_shown_once_and_can_be_revoked(app, browser, client, send):
    answer = send(
        "/keys",
        name="billing",
        role="editor",
        labels="team:billing, tier : gold",
        queues="reports",
        expires_at="2090-01-01T10:00",
    )
    assert answer.status_code == 200
    assert answer.headers["Cache-Control"] == "no-store"
    key = re.search(r"punc_\w{50}", answer.text)[0]
    [listed] = client.get("/api/v1/keys").json["items"]
    assert (listed["name"], listed["role"], listed["queues"]) == ("billing", "editor", ["reports"])
    assert listed["labels"] == {"team": "billing", "tier": "gold"}
    assert listed["expires_at"] == "2090-01-01T10:00:00.000Z"
    page = browser.get("/keys").text
    assert key not in page
    assert "billing" in page
    assert app.test_client().get("/api/v1/tasks", headers={"Authorization": f"Bearer {key}"}).status_code == 200
    assert send(f"/keys/{listed['id']}/revoke").status_code == 303
    assert "revoked" in browser.get("/keys").text
    assert app.test_client().get("/api/v1/tasks", headers={"Authorization": f"Bearer {key}"}).status_code == 401


def test_the_page_explains_each_role_as_the_manual_does(browser):
    page = browser.get("/keys").text
    manual = (Path(__file__).parents[3] / "docs/guides/operating/security.md").read_text()
    for role in Role:
        assert f"<dt>{role}</dt><dd>{meanings.ROLE[role]}</dd>" in page
        assert f"| `{role}` | {meanings.ROLE[role]} |" in manual


def test_an_invalid_key_form_keeps_its_input(send):
    answer = send("/keys", name="x", role="king", queues="amq.x", labels="team:billing")
    assert answer.status_code == 422
    assert "Role: " in answer.text
    assert "Queues: " in answer.text
    assert 'value="team:billing"' in answer.text


@pytest.mark.parametrize(
    ("field", "text", "problem"),
    [
        ("labels", "team:a, team:b", "Labels: Must not contain a key twice."),
        ("labels", "team", "Labels: Each must be key:value"),
        ("labels", ",", "Labels: Each must be key:value"),
        ("labels", "team:a,", "Labels: Each must be key:value"),
        ("queues", ",", "Queues: Must be 1 to 64"),
    ],
)
def test_an_ambiguous_restriction_of_a_key_is_rejected(client, send, field, text, problem):
    answer = send("/keys", name="x", role="viewer", **{field: text})
    assert answer.status_code == 422
    assert problem in answer.text
    assert client.get("/api/v1/keys").json["items"] == []


def test_a_reload_creates_no_second_key_and_does_not_show_the_first_again(browser, client):
    form = {"csrf_token": token(browser.get("/keys").text), "once": "first", "name": "billing", "role": "viewer"}
    key = re.search(r"punc_\w{50}", browser.post("/keys", data=form).text)[0]
    again = browser.post("/keys", data=form, follow_redirects=True).text
    assert "Key billing was already created" in again
    assert key not in again
    assert len(client.get("/api/v1/keys").json["items"]) == 1


def test_the_list_names_the_key_to_revoke_and_says_which_have_expired(browser, client, still_clock):
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    ends = (clock.now() + timedelta(minutes=1)).isoformat()
    client.post("/api/v1/keys", json={"name": "billing", "role": "viewer", "expires_at": ends, "limit": "crm"})
    assert "Revoke key billing?" in browser.get("/keys").text
    assert "(deleted)" not in browser.get("/keys").text
    still_clock.advance(240)
    client.delete("/api/v1/limits/crm")
    page = browser.get("/keys").text
    assert "expired <time" in page
    assert "limit crm (deleted)" in page


@pytest.mark.parametrize("text", [" An Editor ", "editor", "{id}", " {id} "])
def test_the_audit_log_finds_a_user_by_name_or_id(app, browser, client, register, text):
    register(name="of-administrator")
    key = client.post("/api/v1/keys", json={"name": "an editor", "role": "editor"}).json
    task = {"name": "of-editor", "target": "debug.echo", "schedule": {"type": "manual"}}
    app.test_client().post("/api/v1/tasks", json=task, headers={"Authorization": f"Bearer {key['key']}"})
    page = browser.get("/audit", query_string={"actor": text.format(**key)}).text
    assert ("of-editor" in page, "of-administrator" in page, "Remove the filter User" in page) == (True, False, True)
    assert "No entries match" in browser.get("/audit?actor=nobody").text


def test_the_audit_log_shows_the_values_of_new_limits_and_calendars(browser, client):
    client.put("/api/v1/limits/crm", json={"concurrency": 4711, "per_second": 0.25})
    client.put("/api/v1/calendars/shop", json={"closed": ["2090-12-24"]})
    text = re.sub("<[^>]+>", "", browser.get("/audit").text)
    assert "Concurrent runs: 4711" in text
    assert "Starts per second: 0.25" in text
    assert "2090-12-24" in text
