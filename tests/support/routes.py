"""Finds the routes of the app, so that a test includes new ones by itself."""

import pytest

from support.browsing import token
from support.callers import KEY, signed_in


def sign_in(app, key):
    """Return a client for both the API and the pages."""
    client = signed_in(app, key)
    answer = client.post("/sign-in", data={"csrf_token": token(client.get("/sign-in").text), "key": key})
    assert answer.status_code == 303
    return client


@pytest.fixture
def browser(app):
    """Replace the usual `browser` by a client that also sends the administrator's key to the API."""
    return sign_in(app, KEY)


def all_routes(app):
    """Yield each method of each rule."""
    for rule in app.url_map.iter_rules():
        for method in sorted(rule.methods - {"HEAD", "OPTIONS"}):
            yield method, rule


def address_of(rule, subject):
    """Return the address of a rule with its arguments from `subject`, or None if one is missing."""
    if not rule.arguments <= subject.keys():
        return None
    return rule.build({name: subject[name] for name in rule.arguments})[1]
