"""Shows the visible text of an HTML error page, instead of its markup. Pure."""

import html
import re
from collections.abc import Mapping
from typing import Any

MAX_TEXT = 200
"""Characters of a page's text. The run has the response itself."""

OF_RESPONSES = ("UnexpectedStatus", "ReceiverBusy")

_PAGE = re.compile(r": (\s*<(?:!doctype html|!--|html|head|body|h1).*)", re.IGNORECASE | re.DOTALL)
_INLINE = re.compile(r"</?(?:a|b|i|em|strong|span|code)\b[^<>]*>", re.IGNORECASE)
# The message ends in the middle of the page, so each kind of markup may lack its end.
_MARKUP = re.compile(r"<(script|style)\b.*?(?:</\1>|$)|<!--.*?(?:-->|$)|<[^>]*>?", re.IGNORECASE | re.DOTALL)


def readable_message(error: Mapping[str, Any]) -> str:
    """Return the message of a run's error. If it quotes an HTML page, return the status and the page's text."""
    message = str(error["message"])
    match = _PAGE.search(message) if error.get("type") in OF_RESPONSES else None
    if match is None:
        return message
    page = (error.get("response") or {}).get("body") or match[1]
    parts = [" ".join(html.unescape(part).split()) for part in _MARKUP.sub("\0", _INLINE.sub("", page)).split("\0")]
    text = " · ".join(dict.fromkeys(part for part in parts if part))  # the heading usually repeats the title
    if len(text) > MAX_TEXT:
        text = f"{text[: MAX_TEXT - 1]}…"
    return f"{message[: match.start()]}: {text}".removesuffix(": ")
