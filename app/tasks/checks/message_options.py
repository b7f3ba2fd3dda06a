"""Checks that the fields which shape the Celery message of a task will have their effect."""

from collections.abc import Mapping
from typing import Any

from app import messages, redaction, settings
from app.enums import SentBy
from punctual.execution import project_targets

Fields = Mapping[str, Any]

DEFAULTS: Fields = {"message_headers": {}, "message_priority": None, "sent_by": SentBy.PUNCTUAL}

INFORMATIVE_HEADERS = frozenset({"periodic_task_name"})
"""Headers that imports add to each task, and that no function needs."""

WITHOUT_HEADERS = frozenset({messages.HTTP_REQUEST, messages.COMMAND})
"""The targets that would ignore them. A user may mistake them for the headers of an HTTP request."""


def find_errors(call: Fields) -> dict[str, list[str]]:
    """Return the errors of a task's fields, by field."""
    if all(call[name] == default for name, default in DEFAULTS.items()):
        return {}
    if redaction.contains_mask(call["message_headers"]):
        return {"message_headers": [redaction.MASKED_MESSAGE]}
    target = call["target"]
    if not settings.load().external_queue(target):
        if call["sent_by"] == SentBy.APP:
            advice = f"{target} is not in PUNCTUAL_EXTERNAL_TARGETS, so it has no app. Add it there, or use punctual."
            return {"sent_by": [advice]}
        ignores_headers = target in WITHOUT_HEADERS or project_targets.split(target)
        if call["message_headers"].keys() - INFORMATIVE_HEADERS and ignores_headers:
            advice = f"{target} does not read the headers of its Celery message. Pass the values as arguments."
            return {"message_headers": [advice]}
    return {}
