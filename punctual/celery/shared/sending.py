"""Calls that an app sends itself, for tasks with `"sent_by": "app"`. Both sides import this module.

Punctual puts a request into a queue beside the app's own. A thread of a worker claims it, calls `apply_async`, and
reports the outcome. Claim and outcome are entries on the queue of claims.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

SUFFIX = ".punctual"
"""The end of the name of a queue with requests. It begins with the app's queue, so that the app's permissions fit."""

SCHEDULER_HEADER = "beat_queue"
"""The header of a task whose calls the app's own scheduler makes. It names the queue of the requests."""

ENTRY_HEADER = "beat_entry"
"""The header with the key of the entry of such a task."""

SCHEDULER_QUEUE = re.compile(r"[\w.\-]{1,200}", re.ASCII)

MAX_MESSAGE = 256 * 1024
"""Characters of a sent message that Punctual keeps in order to repeat it."""


class Step(StrEnum):
    """The kinds of entries about a request."""

    CLAIM = "send"
    SENT = "sent"
    WITHHELD = "withheld"
    """The app has sent nothing, for example because of a lock."""
    FAILED = "unsent"


def scheduler_queue(default_queue: str, owner: str) -> str:
    """Return the queue of the requests for `punctual.celery.Scheduler`, without SUFFIX."""
    return re.sub(r"[^\w.\-]", "-", f"{default_queue}.{owner}", flags=re.ASCII)[:200]


def find_scheduler_queue(headers: Mapping[str, Any]) -> str | None:
    """Return that queue from the headers of a task, if they name one."""
    name = headers.get(SCHEDULER_HEADER)
    return name if isinstance(name, str) and SCHEDULER_QUEUE.fullmatch(name) else None
