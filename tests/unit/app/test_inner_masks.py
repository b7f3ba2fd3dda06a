"""Credentials inside of texts are masked, and prose is not."""

import pytest

from app import redaction


@pytest.mark.parametrize(
    "text",
    [
        *("Basic plan", "BASIC PLAN", "the Basic Plan.", "Basic (monthly)", "Basic Größe", "Basic 2", "Basic - 5 €"),
        *("Daily digest e-mail", "digest 2090-01-02", "the bearer of bad news", '{"plan":"Basic plan","n":1}'),
        *("Plan: Basic plan", "Basic authentication failed", "Basic plan: 5", "digest {{scheduled_for}}"),
    ],
)
def test_prose_is_not_masked(text):
    assert redaction.mask([text]) == [text]


@pytest.mark.parametrize(
    ("start", "credential"),
    [
        *(("Basic", each) for each in ("YTpi", "dXNlcjpwYXNz", "b'dXNlcjpwYXNz'", "user:password")),
        *(("Bearer", each) for each in ("secret", "my-token", "eyJh.eyJz.SflK")),
        ("Basic", "abcdefghijklmnopqrstuvwx"),
        ("Digest", 'username="ann"'),
        ("curl -H 'Authorization: Basic", "secret"),
    ],
)
def test_a_credential_is_masked(start, credential):
    assert redaction.mask_text(f"{start} {credential}").rstrip("'\"") == f"{start} ***"


def test_a_short_bearer_token_in_an_error_is_masked():
    assert redaction.mask_text("Bearer hunter was rejected") == "Bearer *** was rejected"
