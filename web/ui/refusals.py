"""Shows the refusal of a form or button on its own page, with that page's labels.

A view only raises the error. The browser returns to the page, where `forms.js` fills in the form again.
"""

import re
from collections.abc import Mapping
from http import HTTPStatus

import flask

from app import errors
from punctual.errors import flat
from web.access import auth
from web.ui import rendering

Labels = Mapping[str, str]
"""The label of each field on a page, by the field's name in the API."""

MAX_MESSAGE = 500
"""The characters of a refusal, which must fit into the session's cookie."""

_ROUTE = re.compile(r" or (?:GET|POST|PUT|PATCH|DELETE) /[\w/{}-]*")
_WORD = re.compile(r"""(?<!\w)'[^']*'|"[^"]*"|“[^”]*”|`[^`]* [^`]*`|`?(?<![\w{./:-])(\w+(?:\.\w+)*)`?""")
"""Quoted text or a command, which stay as they are, or a word that may name a field."""
_API_NAME = re.compile(r"[_.`]|^(argv|cwd|env)$")


def use_labels(**by_name: str) -> None:
    """Declare the labels of the fields that this request has sent, for its refusal."""
    flask.g.labels = by_name


def reword(sentence: str, names: Labels) -> str:
    """Return a message of the API with labels instead of names, and without routes.

    A name that is also an ordinary word is replaced only in a comparison, as in "Must not be before since".
    """

    def label(word: re.Match[str]) -> str:
        is_name = _API_NAME.search(word[0]) or word.string.endswith(("before ", "after ", "than "), 0, word.start())
        return f"“{names[word[1]]}”" if is_name and word[1] in names else word[0]

    return _WORD.sub(label, _ROUTE.sub("", sentence))


def lines(problems: errors.FieldErrors, names: Labels) -> list[str]:
    """Return each error with the label of its field. The innermost name with a label counts."""
    found = []
    for path, sentence in flat(problems):
        field = next((name for name in reversed(path) if name in names), None)
        text = reword(sentence, names)
        if field:
            text = f"{names[field]}: {text}"
        elif words := [name for name in path if not name.startswith("_") and not name.isdigit()]:
            text = f"{words[-1].replace('_', ' ').capitalize()}: {text}"
        found.append(text)
    return found


def back_to_page(status: int, message: str, problems: errors.FieldErrors) -> flask.Response | None:
    """Redirect to the page that sent the refused form. Return None if the request did not come from a page."""
    request = flask.request
    if request.method != "POST" or rendering.PART in request.headers or auth.actor() is None:
        return None
    if status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.TOO_MANY_REQUESTS}:  # the page would be refused too
        return None
    if not request.referrer or not (flask.g.get("csrf_valid") or rendering.is_from_own_page()):
        return None
    names = flask.g.get("labels", {})
    text = " ".join(lines(problems, names)) or reword(message, names)
    address = rendering.form_page() or flask.url_for("ui.overview")
    return rendering.redirect(text[:MAX_MESSAGE], address, "lasting unsaved")
