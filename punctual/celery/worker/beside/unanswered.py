"""Finds the reports that one worker of Punctual holds back, because it is frozen or has lost its database.

The broker gives such a message to no other worker for as long as that connection lasts. Meanwhile the run would stay
open, and its followers would wait. Punctual ignores a report that it has already recorded.
"""

import math
from dataclasses import dataclass

from punctual.types import Json

REPEAT_AFTER = 1.0
"""Seconds from the answer to a later message until the reports of an unanswered one are sent again."""

MAX_REPEATS = 3

MAX_PAUSE = 5.0
"""Seconds for which one slow answer postpones all repetitions at most. After an outage, answers are very old."""

ENDS = frozenset({"succeeded", "failed"})
"""The kinds of reports to repeat. A late start or output could undo a later report about the same attempt."""

MAX_MESSAGES = 200
"""The number of unanswered messages to remember. While all of Punctual is down, they are safe in its queue."""


@dataclass
class _Message:
    reports: list[Json]
    sent_at: float
    repeat_at: float = math.inf


class Unanswered:
    """The messages without an answer, oldest first. Times are arguments, on the monotonic clock."""

    def __init__(self) -> None:
        self.messages: dict[str, _Message] = {}
        self.paused_until = -math.inf

    def add(self, message_id: str, reports: list[Json], now: float) -> None:
        self.messages[message_id] = _Message(reports, sent_at=now)
        if len(self.messages) > MAX_MESSAGES:
            del self.messages[next(iter(self.messages))]

    def note_answer(self, message_id: str, now: float) -> None:
        """Forget a message. Its answer proves that Punctual works, so earlier messages should have one too."""
        if message_id not in self.messages:
            return
        for earlier_id, earlier in self.messages.items():
            if earlier_id == message_id:
                break
            earlier.repeat_at = min(earlier.repeat_at, now + REPEAT_AFTER)
        # A worker that is only slow also answers out of order, and repetitions would add to its backlog.
        waited = now - self.messages.pop(message_id).sent_at
        self.paused_until = max(self.paused_until, now + min(waited, MAX_PAUSE))

    def take_overdue(self, now: float) -> list[Json]:
        """Return the reports to send again, and forget their messages."""
        if now < self.paused_until:
            return []
        overdue = [message_id for message_id, message in self.messages.items() if message.repeat_at <= now]
        reports = []
        for message_id in overdue:
            for report in self.messages.pop(message_id).reports:
                repeats = report.get("repeats", 0)
                if repeats < MAX_REPEATS and report["kind"] in ENDS:
                    reports.append(report | {"repeats": repeats + 1})
        return reports
