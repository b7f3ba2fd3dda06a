"""Submits the forms of the web UI as a browser does."""

import re
from collections.abc import Mapping
from typing import Any

import httpx
from support import browsing

from bench import environment

MAX_STEPS = 500
"""Progress pages after which an action counts as endless."""

_CONTINUE_FORM = re.compile(r'<form\b[^>]*\sid="continue".*?</form>', re.DOTALL)


def values(page: str) -> dict[str, Any]:
    return browsing.form_values_of(page)


def submit(browser: httpx.Client, path: str, form: Mapping[str, Any]) -> httpx.Response:
    """Submit a form, and then the form of each progress page, as the page's script does."""
    response = browser.post(path, data=form)
    for _ in range(MAX_STEPS):
        found = _CONTINUE_FORM.search(response.text)
        if not found or not response.is_success:
            return response
        _, attributes = browsing.Tags(found[0]).found[0]
        response = browser.post(response.url.join(attributes.get("action") or ""), data=values(found[0]))
    raise environment.NotReached(f"{path} still shows its progress after {MAX_STEPS} steps")
