"""The masks in the output that a notification shows."""

import pytest

from punctual.text import masks


@pytest.mark.parametrize(
    "line",
    [
        "signatures=12 tokens=1234 passwords_expired=2",
        "max_tokens=4096, totalTokens=123456789; TOKENS=0.",
        "tokens=1,234,567 cookies=12.5k secrets_rotated=98% (api_keys=-3)",
        "tokens=12,errors=0,signatures=3|host=db",
        "token_count=5 password_resets=3 unauthorized=4 authenticated=true",
        "tokens=١٢٣ tokens=\N{FULLWIDTH DIGIT SEVEN}",
        "https://example.com/usage?tokens=12&day=3",
        "tokens=1234件 tokens=1234\N{FULLWIDTH COMMA}errors=0 tokens=1234/s tokens=12/100 tokens=1.2B token_usage=12",
        "Basic तालिका",
        "Basic      12345",
        "Plan: Basic\n2090-01-02T03:04:05 done",
    ],
)
def test_a_report_keeps_its_figures_and_words(line):
    assert masks.mask_text(line) == line


@pytest.mark.parametrize(
    ("printed", "shown"),
    [
        ("token=1234 password=123456 sig=12 key=1", "token=*** password=*** sig=*** key=***"),
        ("tokenSecret=12 TOKENSECRET=12 password_aws=12", "tokenSecret=*** TOKENSECRET=*** password_aws=***"),
        ("tokens=abc passwords=12abc tokens=12:ABC tokens=12,abc", "tokens=*** passwords=*** tokens=*** tokens=***"),
        ("tokens=1234567890123456", "tokens=***"),
        ("tokens=12,host=db,key=a,b=c", "tokens=12,host=db,key=***"),
        ("token=abc,tokens=12", "token=***"),
        ("https://tokens=12,a=b:c@example.com", "https://***@example.com"),
        ("tokens=12 Basic dXNlcjpwYXNzd29yZA==", "tokens=12 Basic ***"),
        ("Authorization: Basic 12345", "Authorization: Basic ***"),
        ("password=Basic2024! DB_PASSWORD=digest99", "password=*** DB_PASSWORD=***"),
        ("token=x.digest7.rest", "token=***"),
        ('"Authorization": "Basic\n dXNlcjpwYXNz"', '"Authorization": "***"'),
        ("Authorization:Basic 123456", "Authorization:Basic ***"),
        ("tokens=5,cfg=password=abc", "tokens=5,cfg=password=***"),
        ("credentials=482913 tokens=12/abcdef tokens=1жд", "credentials=*** tokens=*** tokens=***"),
        ("Bearer\nmade-up-token-1", "Bearer\n***"),
    ],
)
def test_a_secret_stays_masked_beside_figures(printed, shown):
    assert masks.mask_text(printed) == shown
