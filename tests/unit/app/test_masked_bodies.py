"""Secrets in a body that is the text of JSON."""

from types import SimpleNamespace

import pytest

from app import redaction
from app.tasks.checks import arguments


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        ('{"price": 10.50,  "to":"Zoë",\r\n "password" : SECRET}\n', r'"a\"b"'),
        ('[{"a": 1, "a": 1e400, "credentials":SECRET}]', '{"user": "a", "token": [1]}'),
        ('{"attempt": {{attempt}}, "token": SECRET}', "1234"),
    ],
)
def test_only_the_secret_changes_and_the_mask_restores_it(template, secret):
    stored = {"body": template.replace("SECRET", secret)}
    shown = redaction.mask(stored)
    assert shown == {"body": template.replace("SECRET", '"***"')}
    assert arguments.restore_secrets({"kwargs": shown}, SimpleNamespace(kwargs=stored)) == {"kwargs": stored}


@pytest.mark.parametrize(
    "body",
    ['{"a":  "***"}', '{"token": "{{secret.A}}", "secret": null}', '["token", "a"]', '{"token": ', '{"token'],
)
def test_a_body_without_secrets_is_shown_as_it_is(body):
    assert redaction.mask({"body": body}) == {"body": body}
    assert not redaction.contains_mask({"body": body})


@pytest.mark.parametrize(
    "edited", ['{"token": "***", "attempt": {{attempt}}}', '{"token": "***",}', 'data={"a": "b, "token":"***"}']
)
def test_a_mask_is_noticed_in_an_edited_body_that_is_no_json(edited):
    assert redaction.contains_mask({"body": edited})
