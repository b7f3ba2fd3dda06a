"""Finds the source of a beat's schedule, because an app may run several beats with different scheduler classes.

The first schedule has the app's owner. A beat with another class shares that source only if it reads one of its entries
too, as after a renaming of the class. Otherwise its schedule gets a further source.
"""

from collections.abc import Collection

from punctual.celery.scheduler import protocol
from punctual.types import Json


class Identity:
    def __init__(self, owner: str, scheduler: type) -> None:
        self.first_owner = owner
        self.scheduler = f"{scheduler.__module__}.{scheduler.__qualname__}"[-255:]
        self.further_owner = protocol.further_owner(owner, self.scheduler)
        self.owner = owner
        self.takes_over = False
        """Whether the source of `owner` is that of this schedule, even if Punctual has stored another class for it."""
        self.is_known = False
        """Whether Punctual has answered. Until then, `owner` may name the source of another schedule."""

    @property
    def is_further(self) -> bool:
        return self.owner != self.first_owner

    def question(self) -> Json:
        """Return the fields with which a request asks whether its source holds another schedule."""
        return {} if self.takes_over else {"scheduler": self.scheduler}

    def decide(self, other_entries: Collection[str], own_entries: Collection[str]) -> None:
        """Choose the source, after Punctual has named entries of the first one."""
        if self.takes_over:  # an answer to an earlier request
            return
        # in this order, because other threads read these without a lock
        if set(other_entries).isdisjoint(own_entries):
            self.owner = self.further_owner
        self.takes_over = True
        self.is_known = True

    def reconsider(self) -> None:
        """Ask about the first source again, because it may get entries of this schedule later."""
        if self.is_further:
            self.takes_over, self.owner = False, self.first_owner
