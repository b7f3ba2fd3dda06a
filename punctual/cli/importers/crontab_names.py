"""The names of a crontab's tasks. Up to 0.8.0, they included the flags and the passwords of their lines."""

import hashlib
import re

from punctual.cli.importers import command_passwords
from punctual.types import Json

MAX_TITLE = 80
"""Maximum length of a comment or command in a task's name."""

FLAGS = re.compile(r"(?:-[nqs]+\s+(?=\S))*")
"""The flags of cronie and BSD before a command."""

_SCHEDULE = re.compile(r" \([^()]*\)(?: [0-9]+)?$")


def name(text: str, expression: str) -> str:
    """Return the name for a comment or command. It has no position, because lines may be removed."""
    return f"{_shorten(command_passwords.mask(text))} ({expression})"


def former_name(text: str, expression: str) -> str:
    """Return the name that 0.8.0 derived."""
    return f"{_shorten(text)} ({expression})"


def _shorten(text: str) -> str:
    """Shorten a text. Long texts with the same beginning keep different titles."""
    title = " ".join(text.split())
    if len(title) <= MAX_TITLE:
        return title
    end = f"… {hashlib.sha256(title.encode()).hexdigest()[:6]}"
    return title[: MAX_TITLE - len(end)].rstrip() + end


def masked(task_name: str) -> str:
    """Return the name of a stored task without its passwords."""
    title = _SCHEDULE.sub("", task_name)
    return command_passwords.mask(title) + task_name.removeprefix(title)


def masked_change(row: Json) -> Json:
    """Return a row of an import's table without the passwords in its name and its commands."""
    row = row | {"task": masked(row["task"])}
    for side in ("before", "after"):
        if row["field"] == "kwargs" and (command := command_of({"kwargs": row[side]})):
            row[side] = row[side] | {"argv": [*row[side]["argv"][:2], command_passwords.mask(command)]}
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
    stored = command_of(task)
    command = split_flags(stored)[1]
    renamed = task["name"].replace(_shorten(stored), _shorten(command_passwords.mask(command)), 1)
    return masked(split_flags(renamed)[1])
