"""Signing in and out of the pages, and how long sessions last."""

import os

import pytest
from support.browsing import FORM, KEY, PAGES, token

from app import settings
from app.access import sign_in_links
from web.access import sessions

ANOTHER_KEY = "another-punctual-test-key-for-every-test-here"


def test_sign_in_returns_to_the_requested_page(app, database):
    anonymous = app.test_client()
    for address in PAGES:
        answer = anonymous.get(address)
        assert (answer.status_code, answer.headers["Location"]) == (303, f"/sign-in?back={address}"), address
    page = anonymous.get("/sign-in?back=/runs").text
    answer = anonymous.post("/sign-in", data={"csrf_token": token(page), "key": KEY, "back": "/runs"})
    assert answer.headers["Location"] == "/runs"


@pytest.mark.parametrize("back", ["https://evil.example", "//evil.example", "/\\evil.example", "javascript:alert(1)"])
def test_sign_in_never_redirects_to_another_host(app, database, back):
    anonymous = app.test_client()
    page = anonymous.get("/sign-in", query_string={"back": back}).text
    answer = anonymous.post("/sign-in", data={"csrf_token": token(page), "key": KEY, "back": back})
    assert answer.headers["Location"] == "/"


def test_a_wrong_key_is_rejected(app, database):
    anonymous = app.test_client()
    page = anonymous.get("/sign-in").text
    answer = anonymous.post("/sign-in", data={"csrf_token": token(page), "key": "punc_wrong"})
    assert answer.status_code == 401
    assert "Invalid API key" in answer.text
    assert anonymous.get("/tasks").status_code == 303


def test_a_sign_in_link_works_once(app, database):
    address = f"/sign-in?link={sign_in_links.create(settings.load().secret_keys)}"
    first, second = app.test_client(), app.test_client()
    assert first.get(address).headers["Location"] == "/"
    assert first.get("/keys").status_code == 200
    assert first.get(address).headers["Location"] == "/", "it is signed in already"
    answer = second.get(address)
    assert (answer.status_code, "has been used or has expired" in answer.text) == (401, True)
    assert second.get("/keys").status_code == 303


def test_a_sign_in_link_expires_and_cannot_be_forged(app, database, monkeypatch):
    config = settings.load()
    forged = sign_in_links.create(["another key"])
    assert app.test_client().get(f"/sign-in?link={forged}").status_code == 401
    old = sign_in_links.create(config.secret_keys)
    monkeypatch.setattr(sign_in_links, "LIFETIME", -1)
    assert app.test_client().get(f"/sign-in?link={old}").status_code == 401


def test_the_session_cookie_is_hidden_from_scripts_and_other_sites(app, database):
    anonymous = app.test_client()
    answer = anonymous.post("/sign-in", data={"csrf_token": token(anonymous.get("/sign-in").text), "key": KEY})
    cookie = answer.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=Lax" in cookie
    assert KEY not in cookie


@pytest.fixture
def restart(browser, configure):
    """Lets the browser go on with a web that was started with other settings."""
    from web import main  # noqa: PLC0415 - only after the environment stands

    def call(**arguments):
        configure(**arguments)
        browser.application = main.create_app()

    return call


@pytest.mark.slow
@pytest.mark.parametrize("name", ["PUNCTUAL_ADMIN_KEY", "SECRET_KEY"])
def test_replacing_a_key_in_the_settings_ends_the_session(browser, restart, name):
    restart()
    assert browser.get("/tasks").status_code == 200
    restart(**{name: ANOTHER_KEY})
    assert browser.get("/tasks").status_code == 303


@pytest.mark.slow
@pytest.mark.parametrize("name", ["PUNCTUAL_ADMIN_KEY", "SECRET_KEY"])
def test_sessions_survive_a_rotation_with_a_fallback_key(app, browser, restart, name):
    form = token(browser.get("/tasks/new").text)
    before = os.environ[name]
    for first, second in ((before, ANOTHER_KEY), (ANOTHER_KEY, before)):
        restart(**{name: first, f"{name}_FALLBACK": second})
        assert browser.get("/tasks").status_code == 200
        assert browser.post("/tasks/new", data=FORM | {"csrf_token": form}).status_code == 303
    key = ANOTHER_KEY if name == "PUNCTUAL_ADMIN_KEY" else KEY
    browser.post("/sign-out", data={"csrf_token": form})
    page = browser.get("/sign-in").text
    assert browser.post("/sign-in", data={"csrf_token": token(page), "key": key}).status_code == 303
    restart(**{f"{name}_FALLBACK": ""})
    assert browser.get("/tasks").status_code == 200, "it was opened by what is left"


def test_a_session_ends_with_the_administrator_key_that_opened_it(browser, restart):
    restart(PUNCTUAL_ADMIN_KEY=ANOTHER_KEY, PUNCTUAL_ADMIN_KEY_FALLBACK=KEY)
    page = browser.get("/tasks").text
    browser.post("/sign-out", data={"csrf_token": token(page)})
    page = browser.get("/sign-in").text
    assert browser.post("/sign-in", data={"csrf_token": token(page), "key": KEY}).status_code == 303
    assert browser.get("/tasks").status_code == 200
    restart(PUNCTUAL_ADMIN_KEY_FALLBACK="")
    assert browser.get("/tasks").status_code == 303


def test_a_fallback_key_does_not_sign_new_sessions(app, browser, restart):
    restart(SECRET_KEY_FALLBACK=ANOTHER_KEY)
    page = browser.get("/tasks").text
    browser.post("/sign-out", data={"csrf_token": token(page)})
    page = browser.get("/sign-in").text
    browser.post("/sign-in", data={"csrf_token": token(page), "key": KEY})
    restart(SECRET_KEY_FALLBACK="")  # another web, which was not restarted yet
    assert browser.get("/tasks").status_code == 200


def test_signing_out_ends_the_session(browser, send):
    assert send("/sign-out").status_code == 303
    assert browser.get("/tasks").status_code == 303


def test_sessions_do_not_work_for_the_api_nor_keys_for_pages(browser, client):
    assert browser.get("/api/v1/tasks").status_code == 401
    assert client.get("/tasks").status_code == 303


def test_automatic_refreshes_do_not_renew_the_session(browser):
    assert "Set-Cookie" in browser.get("/tasks").headers
    assert "Set-Cookie" not in browser.get("/tasks", headers={"X-Part": "live"}).headers
    with browser.get("/ui/punctual.css") as file:
        assert "Set-Cookie" not in file.headers


def test_a_session_ends_when_its_key_is_revoked_or_after_a_week(client, visitor, monkeypatch):
    guest = visitor("viewer")
    assert guest.get("/tasks").status_code == 200
    [key, *_] = client.get("/api/v1/keys").json["items"]
    client.delete(f"/api/v1/keys/{key['id']}")
    assert guest.get("/tasks").status_code == 303
    assert "Your API key has been revoked." in guest.get("/tasks", follow_redirects=True).text
    other = visitor("viewer")
    assert other.get("/tasks").status_code == 200
    with other.session_transaction() as session:
        session["since"] -= sessions.MAX_AGE.total_seconds() + 1
    assert other.get("/tasks").status_code == 303
    assert "Your session has ended." in other.get("/tasks", follow_redirects=True).text


def test_sign_in_clears_the_previous_session(browser, client):
    browser.get("/tasks")
    with browser.session_transaction() as session:
        session["left"] = "behind"
        before = dict(session)
    key = client.post("/api/v1/keys", json={"name": "x", "role": "viewer"}).json
    browser.post("/sign-in", data={"key": key["key"], "csrf_token": token(browser.get("/sign-in").text)})
    with browser.session_transaction() as session:
        assert "left" not in session
        assert {"nonce", "csrf_token", "key", "fingerprint"} <= before.keys()
        assert not [
            name for name in ("nonce", "csrf_token", "key", "fingerprint") if session.get(name) == before.get(name)
        ]


@pytest.mark.parametrize(
    "changed",
    [{"key": "admin"}, {"fingerprint": "0" * 64}, {"since": None}, {"since": 0}, {"key": None}, {"key": "x" * 12}],
)
def test_a_forged_session_is_rejected(visitor, changed):
    guest = visitor("viewer")
    with guest.session_transaction() as session:
        session.update(changed)
    assert guest.get("/tasks").status_code == 303


def test_a_form_of_an_earlier_session_leads_back_to_its_page(browser, client):
    for referrer, status in (("", 400), ("https://evil.example/", 400), ("http://localhost/tasks/new?like=1", 303)):
        answer = browser.post("/tasks/new", data=FORM | {"csrf_token": "old"}, headers={"Referer": referrer})
        assert answer.status_code == status, referrer
        assert answer.headers.get("Location") == ("/tasks/new?like=1" if status == 303 else None)
    assert client.get("/api/v1/tasks").json["items"] == []
    assert "nothing was saved" in browser.get("/tasks/new").text


@pytest.mark.parametrize("part", ["preview", "load", "arguments", "live"])
def test_requests_for_a_part_of_a_page_set_no_cookie(browser, part):
    """It may be answered after a form that was sent meanwhile, and would undo what that one noted for the next page."""
    form = {"csrf_token": token(browser.get("/tasks/new").text), "target": "debug.echo", "kind": "now", "name": "n"}
    for answer in (
        browser.post("/tasks/new", data=form, headers={"X-Part": part}),
        browser.get("/", headers={"X-Part": part}),
    ):
        assert answer.status_code == 200
        assert "Set-Cookie" not in answer.headers
