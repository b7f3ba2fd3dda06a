"""Signing out ends a session in every web process. `test_oidc.py` has the sessions of people."""

import pytest
from support.browsing import KEY, token
from support.routes import address_of, all_routes

from app.access import idempotency
from web import main


def sign_in(app, key):
    browser = app.test_client()
    browser.post("/sign-in", data={"csrf_token": token(browser.get("/sign-in").text), "key": key})
    return browser


def sign_out(browser):
    assert browser.post("/sign-out", data={"csrf_token": token(browser.get("/tasks").text)}).status_code == 303


def copy_of(browser):
    """Return a browser on another web process that has the same cookie."""
    other = main.create_app().test_client()
    other.set_cookie("punctual", browser.get_cookie("punctual").value)
    return other


@pytest.mark.parametrize("shard_count", [1, 2])
@pytest.mark.parametrize("is_stored", [False, True])
def test_signing_out_ends_the_copies_of_a_cookie_but_no_other_session(app, system, is_stored):
    key = system.post("/keys", name="ops", role="viewer")["key"] if is_stored else KEY
    browser, other = sign_in(app, key), sign_in(app, key)
    copy = copy_of(browser)
    assert copy.get("/tasks").status_code == 200
    sign_out(browser)
    assert (copy.get("/tasks").status_code, other.get("/tasks").status_code) == (303, 200)


def test_signing_in_again_ends_the_replaced_session(app, system):
    browser = sign_in(app, KEY)
    copy = copy_of(browser)
    browser.post("/sign-in", data={"csrf_token": token(browser.get("/sign-in").text), "key": KEY})
    assert (copy.get("/tasks").status_code, browser.get("/tasks").status_code) == (303, 200)


def test_no_route_lets_a_copied_cookie_outlive_the_record_of_its_sign_out(app, system):
    browser = sign_in(app, KEY)
    assert main.SESSION_IDLE < idempotency.RETENTION
    cookie = browser.get_cookie("punctual").value
    sign_out(browser)
    addresses = {address_of(rule, {"token": "forged"}) for method, rule in all_routes(app) if method == "GET"}
    for address in sorted(addresses - {None} | {"/unknown", "/api/v1/unknown"}):
        browser.set_cookie("punctual", cookie)
        is_signed_again = "Set-Cookie" in browser.get(address).headers
        with browser.session_transaction() as session:
            assert not (is_signed_again and "key" in session), address
