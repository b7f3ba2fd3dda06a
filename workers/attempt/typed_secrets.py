"""Masks the secrets of a run's arguments in its error, where nothing else may show that they are secret."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from app import json_values, redaction
from app.messages import Message
from app.settings.own_secrets import ORDINARY
from punctual.text import random_parts
from workers.attempt.outcomes import Outcome

_BEFORE_SECRET = re.compile(r"""[A-Za-z]++ |[^:]*+:|["']?""")
"""The scheme, user or quote before a secret."""


def mask(outcome: Outcome, message: Message) -> Outcome:
    if outcome.error is None:
        return outcome
    try:
        # a copy, because the target may have put any object into its arguments
        text = json.dumps([message.args, message.kwargs, dict(message.headers)], default=lambda _: None)
        arguments = json.loads(text)
        found = {form for secret in _find(arguments, redaction.mask(arguments)) for form in _forms(secret)}
    except (TypeError, ValueError, RecursionError):
        return outcome
    masked = dict(outcome.error)
    for secret in sorted(found, key=len, reverse=True):
        for name in ("message", "traceback"):
            if masked.get(name):
                masked[name] = masked[name].replace(secret, redaction.MASK)
    return outcome._replace(error=masked)


def _find(real: Any, shown: Any) -> Iterator[str]:
    if real == shown:
        return
    if isinstance(real, str):
        yield from redaction.hidden_parts(real, shown)
    elif shown == redaction.MASK:  # an object with credentials also has regions and names
        yield from filter(random_parts.is_random, json_values.texts(real))
    elif isinstance(real, Mapping):
        for name in real:
            yield from _find(real[name], shown[name])
    elif isinstance(real, list):
        for pair in zip(real, shown, strict=True):
            yield from _find(*pair)


def _forms(secret: str) -> Iterator[str]:
    """Yield a secret with and without its label, unless a mask for it would also hide ordinary words or paths."""
    label = _BEFORE_SECRET.match(secret)
    for form in (secret, secret[label.end() if label else 0 :].rstrip("\"'")):
        if not ORDINARY.fullmatch(form) and ("/" not in form or random_parts.is_random(form)):
            yield form
