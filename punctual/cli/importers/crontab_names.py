"""The names of a crontab's tasks. Earlier releases left flags, passwords or the keys of URLs in them."""

import hashlib
import re

from punctual.text import masks
from punctual.types import Json

MAX_TITLE = 80
"""Maximum length of a comment or command in a task's name."""

FLAGS = re.compile(r"(?:-[nqs]+\s+(?=\S))*")
"""The flags of cronie and BSD before a command."""

_SCHEDULE = re.compile(r" \([^()]*\)(?: [0-9]+)?$")


def name(text: str, expression: str) -> str:
    """Return the name for a comment or command. It has no position, because lines may be removed."""
    return f"{_title(text)} ({expression})"


def former_name(text: str, expression: str) -> str:
    """Return the name that 0.8.0 derived."""
    return f"{_shorten(text)} ({expression})"


def _title(text: str) -> str:
    """Return a text without secrets and random parts. A hash separates lines that differ only in an ID."""
    masked = masks.mask_text(text, keeps_users=True)
    title = masks.without_random_parts(masked)
    return _shorten(title if title == masked else f"{title} {_hash(masked)}")


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:6]


def _shorten(text: str) -> str:
    """Shorten a text. Long texts with the same beginning keep different titles."""
    title = " ".join(text.split())
    if len(title) <= MAX_TITLE:
        return title
    end = f"… {_hash(title)}"
    return title[: MAX_TITLE - len(end)].rstrip() + end


def masked(task_name: str) -> str:
    """Return the name of a stored task without its passwords and the random parts of its URLs."""
    title = _SCHEDULE.sub("", task_name)
    return masks.without_random_parts(title) + task_name.removeprefix(title)


def masked_change(row: Json) -> Json:
    """Return a row of an import's table without the passwords in its name and its commands."""
    row = row | {"task": masked(row["task"])}
    for side in ("before", "after"):
        if row["field"] == "kwargs" and (command := command_of({"kwargs": row[side]})):
            row[side] = row[side] | {"argv": [*row[side]["argv"][:2], masks.mask_text(command)]}
    return row


def split_flags(text: str) -> tuple[str, str]:
    """Return the flags before a command, and the command."""
    command = FLAGS.sub("", text, count=1)
    return text.removesuffix(command), command


def command_of(task: Json) -> str:
    """Return the command that an import has stored in a task, or an empty text."""
    match task["kwargs"].get("argv"):
        case [_, "-c", str(command)]:
            return command
    return ""


def present_name(task: Json) -> str:
    """Return the name that today's import would have given to a stored task."""
    command = split_flags(command_of(task))[1]
    title = _SCHEDULE.sub("", task["name"])
    if _is_title_of(command, split_flags(title)[1]):
        return _title(command) + str(task["name"]).removeprefix(title)
    return _title(split_flags(title)[1]) + str(task["name"]).removeprefix(title)


def _is_title_of(command: str, title: str) -> bool:
    """Return whether a title is a command that any release has masked and shortened."""
    start, is_shortened, _ = title.rpartition("… ")
    first, *others = (start.rstrip("*") if is_shortened else title).split(masks.MASK)
    rest = " ".join(command.split())
    if not rest.startswith(first):
        return False
    rest = rest.removeprefix(first)
    for piece in others:
        if piece not in rest:
            return False
        rest = rest[rest.index(piece) + len(piece) :]
    return bool(is_shortened or others or not rest)
