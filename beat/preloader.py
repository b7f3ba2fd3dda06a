"""Sends the tasks of the next burst to the workers before its slot, one batch per tick."""

import logging
from collections import defaultdict
from datetime import datetime, timedelta
from uuid import UUID

from app import clock, db, settings
from app.dispatch import batching, firing, preloading
from app.messages import PRELOAD_WINDOW
from beat.redbeat_entries import Entry
from beat.redbeat_sync import Synchronizer

POLL_INTERVAL = 0.9
"""Seconds between two searches for a burst."""

FIRST_ID = UUID(int=0)

log = logging.getLogger(__name__)


class Preloader:
    """Preloads one burst at a time, which bounds the memory of workers."""

    def __init__(self, synchronizer: Synchronizer, publish: firing.Publish) -> None:
        self.synchronizer = synchronizer
        self.publish = publish
        self.slot: datetime | None = None
        """The slot of the burst in progress."""
        self.position = FIRST_ID
        self.next_poll_at = 0.0

    def step(self, now: datetime, idle_for: float) -> bool:
        """Preload one batch. Return whether more follow. The next entry is due in `idle_for` seconds."""
        lead = settings.load().PUNCTUAL_PRELOAD_LEAD
        if self.slot is None and idle_for < lead and clock.monotonic() >= self.next_poll_at:
            self._find(now, timedelta(seconds=lead))
        if self.slot is not None and not (now + preloading.MIN_LEAD < self.slot and self._send(self.slot)):
            self.slot = None
        return self.slot is not None

    def _find(self, now: datetime, lead: timedelta) -> None:
        with db.statement() as session:
            self.slot, self.position = preloading.next_burst(session, lead), FIRST_ID
        self.next_poll_at = clock.monotonic() + (
            min(self.slot - now, lead).total_seconds() if self.slot else POLL_INTERVAL
        )

    def _send(self, slot: datetime) -> bool:
        """Send a batch, and postpone its entries, so that this beat fires only the tasks that no worker has fired."""
        with db.transaction() as session:
            tasks = preloading.read(session, slot, self.synchronizer.leases.held_buckets(), self.position)
        if not tasks:
            return False
        self.position = tasks[-1].id
        outgoing = batching.for_loops(preloading.prepare(tasks, slot))
        confirmed = self.publish(outgoing) if outgoing else []
        sent = {message.reference.task for batch in confirmed for message in batch.messages}
        if sent:
            log.info("preloaded %d tasks for %s", len(sent), slot.isoformat())
        # A task may have changed since it was read. This thread syncs it afterwards, which restores its entry.
        entries = defaultdict(list)
        for task in tasks:
            if task.id in sent:
                entries[task.bucket].append(Entry(task_id=task.id, target=task.target, slot=slot + PRELOAD_WINDOW))
        self.synchronizer.write(entries)
        return len(tasks) == preloading.BATCH and len(confirmed) == len(outgoing)
