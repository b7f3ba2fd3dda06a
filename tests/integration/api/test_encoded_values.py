"""Placeholders with an encoding, in masked texts and in tasks of the first release."""

import pytest

from app import secrets
from app.arguments import placeholders
from app.db import placeholder_texts, revision_0014


def filled(**arguments):
    return placeholders.fill("http.request", arguments, placeholders.SAMPLE_RUN)


@pytest.mark.parametrize("encoding", placeholders.ENCODINGS)
def test_an_encoded_secret_in_a_url_is_masked(configure, encoding):
    configure(PUNCTUAL_SECRETS="KEY@https://example.com", PUNCTUAL_SECRET_KEY='long"secret\\wörd')
    url = filled(url=f"https://example.com/{{{{{encoding}secret.KEY}}}}")["url"]
    assert secrets.mask(url) == "https://example.com/***"


@pytest.mark.parametrize("encoding", placeholders.ENCODINGS)
def test_a_text_of_revision_0014_stays_text(encoding):
    text = f"{{{{{encoding}task}}}}"
    assert filled(body=placeholder_texts.escape(text, revision_0014.NEW_NAMES)) == {"body": text}
