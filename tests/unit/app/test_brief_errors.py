"""The error message in a log or on a terminal shows no secret of a printed dictionary."""

import pytest

from app import redaction


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("bad config {'api_key': 's3cr3t', 'host': 'db'}", "bad config {'api_key': '***', 'host': 'db'}"),
        ('HTTP 400: {"user":{"password":"two s3cr3t words"}}', 'HTTP 400: {"user":{"password":"***"}}'),
        ("{'credentials': ['me', 's3cr3t']} refused", "{'credentials': '***'} refused"),
        ("{'db.password': 's3cr3t'}", "{'db.password': '***'}"),
        ("{b'token':\n  b's3cr3t'}", "{b'token': b'***'}"),
    ],
)
def test_the_message_loses_only_the_secret(message, shown):
    assert redaction.brief(message) == shown


@pytest.mark.parametrize(
    "message",
    ["'api_key'", "invalid token: expired", "no row for {'cache_key': 'a', 'id': 7}", "cannot open 'a.csv': not found"],
)
def test_other_messages_stay(message):
    assert redaction.brief(message) == message
