"""The entries that cannot be followed, and when to try them again."""

import logging
import time
from collections.abc import Mapping, Sequence

MIN_RETRY_INTERVAL = 2.0
MAX_RETRY_INTERVAL = 60.0

MAX_NAMED = 3
"""Number of entries that a description names."""

MAX_DESCRIPTION = 1_000

log = logging.getLogger(__name__)


class Problems:
    def __init__(self) -> None:
        self.reasons: dict[str, str] = {}
        self.interval = MIN_RETRY_INTERVAL
        self.retry_at = 0.0

    def note(self, key: str, problem: str | None, name: str = "", trace: str = "") -> None:
        if problem is None:
            self.reasons.pop(key, None)
        elif self.reasons.get(key) != (reason := f"{name}: {problem}"):
            log.error("cannot follow the entry %s%s", reason, trace)
            self.reasons[key] = reason
            self.interval = MIN_RETRY_INTERVAL
            self.retry_at = time.monotonic() + self.interval

    def take_retries(self) -> list[str]:
        """Return the keys to save again, because the cause may have been in Punctual."""
        if time.monotonic() < self.retry_at:
            return []
        self.interval = min(2 * self.interval, MAX_RETRY_INTERVAL)
        self.retry_at = time.monotonic() + self.interval
        return list(self.reasons)

    def describe(
        self, owner: str, names: Mapping[str, str], of_asking: Mapping[str, str], missing: Sequence[str]
    ) -> str | None:
        """Return the text of the incident, or None if all entries are followed."""
        parts = []
        if missing:
            parts.append(
                f"{len(missing)} entries of {owner} have vanished at once, such as {min(missing)}. Their tasks keep"
                " running. Restore the entries in the app, or delete the tasks in Punctual."
            )
        reasons = sorted([*self.reasons.values(), *(f"{names.get(key)}: {each}" for key, each in of_asking.items())])
        if reasons:
            count = "1 entry" if len(reasons) == 1 else f"{len(reasons)} entries"
            parts.append(f"{count} of {owner} cannot be followed. {'; '.join(reasons[:MAX_NAMED])}")
        return " ".join(parts)[:MAX_DESCRIPTION] or None
