"""For how long large batches reuse the query plans of a connection."""

import math

MIN_LIFETIME = 1.0
"""Seconds for which the first plans of a burst are reused. They may have been made for a nearly empty table."""

MAX_LIFETIME = 16.0

GROWTH = 4
"""The factor by which a burst or its batches may grow before they get new plans."""


class Plans:
    """The age of the plans of one connection."""

    def __init__(self) -> None:
        self.rows = 0
        """The largest batch of this burst for which plans were made."""
        self.lifetime = MIN_LIFETIME
        self.expire_at = -math.inf

    def renew(self, rows: int, now: float) -> bool:
        """Return whether a batch of so many rows needs new plans. If so, begin their lifetime."""
        is_new_burst = rows > GROWTH * self.rows or now > self.expire_at + MAX_LIFETIME
        if is_new_burst:
            self.rows, self.lifetime = rows, MIN_LIFETIME
        elif now >= self.expire_at:
            self.rows, self.lifetime = max(self.rows, rows), min(GROWTH * self.lifetime, MAX_LIFETIME)
        else:
            return False
        self.expire_at = now + self.lifetime
        return True
