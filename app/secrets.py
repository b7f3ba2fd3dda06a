"""Secrets that tasks can use but not read: who may receive them, and how they are masked in texts."""

import base64
import html
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from urllib.parse import quote

from app import settings
from app.redaction import MASK

SHELL = "shell"
"""The receiver of secrets that programs of `shell.run` may read."""

FILLER = "\N{OBJECT REPLACEMENT CHARACTER}"

MAX_ESCAPE = 19
"""Maximum length of an escaped character."""

MIN_SECRET_LENGTH = settings.TASK_SECRET_LENGTH[0]


class SecretRefused(ValueError):
    """The secret does not exist, or the receiver must not get it."""

    def __init__(self, message: str, *, problem: str = "", remedy: str = "") -> None:
        """`message` is for a request or a run. The other texts are for an obstacle."""
        super().__init__(message)
        self.problem = problem or message
        self.remedy = remedy


def receivers() -> dict[str, list[str]]:
    """Return the names of all secrets with their receivers: SHELL, or origins as `safe_http.origin` returns them."""
    by_name: dict[str, list[str]] = {}
    for name, receiver in settings.load().PUNCTUAL_SECRETS:
        by_name.setdefault(name, []).append(receiver)
    return by_name


def check_receiver(name: str, receiver: str, known: Mapping[str, Sequence[str]] | None = None) -> None:
    """Raise SecretRefused unless the receiver may get the secret. `known` replaces this process's `receivers`."""
    if known is None:
        known = receivers()
    allowed = known.get(name)
    if allowed is None:
        problem, remedy = f"There is no secret {name!r}.", _advice(name, receiver, known)
        raise SecretRefused(f"{problem} {remedy}", problem=problem, remedy=remedy)
    if receiver not in allowed:
        raise SecretRefused(
            f"The secret {name} must not be sent to {receiver}, only to {', '.join(allowed)}.",
            remedy="Add this receiver to PUNCTUAL_SECRETS, or change the task.",
        )


def check_value(name: str, with_values: Collection[str]) -> None:
    """Raise SecretRefused unless a worker has the value of the secret."""
    if name not in with_values:
        setting = f"{settings.TASK_SECRET_PREFIX}{name}"
        hint = settings.command_hint(f"secrets set {name}")
        raise SecretRefused(
            f"The secret {name} has no value on this worker: set {setting}. {hint}",
            problem=f"The secret {name} has no value on the workers.",
            remedy=f"Set {setting}. {hint}",
        )


def _advice(typed: str, receiver: str, known: Collection[str]) -> str:
    """Return how to get a missing secret. An administrator may paste the command, so it has only checked texts."""
    name, host = typed.upper(), receiver.removeprefix("https://")
    if name in known:
        return f"Write {name}."
    if not settings.TASK_SECRET_PATTERN.fullmatch(f"{name}@{SHELL}"):
        name = "NAME"
    if not settings.TASK_SECRET_PATTERN.fullmatch(f"{name}@{host}"):
        host = "HOST"
    hint = settings.command_hint(f"secrets set {name} --host {receiver if host == SHELL else host}")
    return f"{hint} With separate processes, add it to PUNCTUAL_SECRETS."


def reveal(name: str, receiver: str) -> str:
    """Return the value of a secret for a receiver. May raise SecretRefused."""
    check_receiver(name, receiver)
    values = settings.load().PUNCTUAL_SECRET_NAME
    check_value(name, values)
    return values[name].get_secret_value()


def max_length() -> int:
    """Return the most characters that a secret can have in a text, with all escapes."""
    lengths = [len(value.get_secret_value()) for value in settings.load().PUNCTUAL_SECRET_NAME.values()]
    return MAX_ESCAPE * max(lengths, default=0)


def safe_end(text: str) -> int:
    """Return how much of an unfinished text can be masked now. The rest may contain the beginning of a secret."""
    values = [value.get_secret_value() for value in settings.load().PUNCTUAL_SECRET_NAME.values()]
    if not values:
        return len(text)
    end = max(0, len(text) - max_length())
    required_texts, pattern = _mask_pattern(*values)
    matches = pattern.finditer(text) if any(required_text in text for required_text in required_texts) else ()
    return next((match.end() for match in matches if match.start() < end < match.end()), end)


def mask(text: str, length: int | None = None) -> str:
    """Mask all secrets in a text, also those in base64 and with the escapes of URLs, JSON, HTML or MIME.

    `length` truncates the text. A secret that this would cut in two is masked too.
    """
    values = settings.load().PUNCTUAL_SECRET_NAME.values()
    if not values:
        return text[:length]
    required_texts, pattern = _mask_pattern(*(value.get_secret_value() for value in values))
    if not any(required_text in text for required_text in required_texts):
        return text[:length]
    filled = pattern.sub(lambda match: FILLER * len(match[0]), text)
    return re.sub(f"{FILLER}+", MASK, filled[:length])


@cache
def _mask_pattern(*values: str) -> tuple[set[str], re.Pattern[str]]:
    """Return an expression that matches secrets, and texts: each match contains at least one of them.

    The expression is slow, so check first whether any of these texts occurs. Lines of secrets count as secrets, because
    outputs are stored line by line.
    """
    lines = {line for value in values for line in (value, *value.splitlines()) if len(line) >= MIN_SECRET_LENGTH}
    lines |= {line.encode().decode("latin-1") for line in lines}  # many servers read the bytes of a header like this
    forms = {form for line in lines for form in (line, *_base64(line.encode()))}
    required_texts = {max(re.split("[^A-Za-z0-9]", form), key=len) for form in forms}
    return required_texts, re.compile(
        "|".join("".join(map(_escaped, form)) for form in sorted(forms, key=len, reverse=True))
    )


def _escaped(character: str) -> str:
    """Return an expression for a character as URLs, JSON, HTML, MIME headers and quoted texts write it."""
    if character.isascii() and character.isalnum():
        return character
    forms = {character, json.dumps(character)[1:-1], html.escape(character), quote(character, safe="")}
    forms.add(quote(json.dumps(character)[1:-1], safe=""))  # `{{json:secret.NAME}}` in a URL
    forms.add(quote(character, safe="").replace("%", "="))  # quoted-printable
    forms |= {"+", "_"} if character == " " else set()
    return rf"\\{{0,3}}(?i:{'|'.join(map(re.escape, sorted(forms, key=len, reverse=True)))})"


def _base64(value: bytes) -> Iterator[str]:
    """Yield the forms that a value has within a longer text in base64. They depend on the number of bytes before it."""
    for encode in (base64.b64encode, base64.urlsafe_b64encode):
        for offset in range(3):
            text = encode(bytes(offset) + value).decode()
            # leave out characters that also depend on the bytes around the value
            yield text[-(-offset * 8 // 6) : (offset + len(value)) * 8 // 6]
