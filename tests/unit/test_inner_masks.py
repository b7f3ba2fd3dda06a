"""Credentials inside of texts are masked, prose is not, and each mask is recognised if it comes back."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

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


PIECES = ("token=", "--token", "Basic ", "Bearer ", "X-Token: ", "https://", "s3cr3t", "é", *" \n\"'@?&#\\")
TEXTS = st.lists(st.sampled_from(PIECES), max_size=7).map("".join)


@given(st.lists(TEXTS, max_size=3))
def test_each_shown_mask_is_recognised(texts):
    shown = redaction.mask(texts)
    assert redaction.contains_inner_mask(shown) == (shown != texts)
