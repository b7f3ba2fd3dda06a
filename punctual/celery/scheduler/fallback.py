"""Sends the due entries through the app's own scheduler while Punctual is down. `handover` decides when."""

import logging
import math
import time
from datetime import UTC, datetime, timedelta
from typing import Any

from celery.utils.time import maybe_make_aware

from punctual import schedule_types
from punctual.celery.scheduler.changes import Changes
from punctual.celery.scheduler.copier import BATCH, Copier
from punctual.celery.scheduler.fallback_calls import Calls
from punctual.celery.scheduler.inquiries import Inquirer
from punctual.celery.scheduler.instructions import Instructions
from punctual.celery.scheduler.reading.readers import Found, LastRun, copy_entry
from punctual.celery.scheduler.turn import Turn

RETRY_INTERVAL = 5.0
"""Seconds after which an entry is checked again if it has failed, or has named no time."""

MAX_INTERVAL = 300.0
"""Seconds after which each entry is checked again, because the clock may have been set."""

MAX_STEP_DURATION = 2.0

log = logging.getLogger(__name__)


class Fallback:
    """One period of sending. Punctual may have fired the slots up to the boundary, so only later ones are sent."""

    def __init__(
        self, copier: Copier, instructions: Instructions, turn: Turn, calls: Calls, inquirer: Inquirer
    ) -> None:
        self.copier, self.reader = copier, copier.reader
        self.instructions = instructions
        self.turn = turn
        self.calls = calls
        self.inquirer = inquirer
        self.unsent: set[str] = set()
        """The keys of the unsent calls to which an own `is_due` has agreed, because it may agree only once."""
        self.latest: dict[str, datetime] = {}
        """The last call of each entry, because an app may overwrite the stored time."""
        self.changes = Changes(self.reader)
        self.check_at: dict[str, float] = {}
        self.failing: set[str] = set()

    def step(self) -> float:
        """Send some due entries. Return the seconds until the next one. Raises the errors of the app's database."""
        for key in self.changes.poll():
            self.check_at.pop(key, None)
            self.unsent.discard(key)
        self.check_at |= dict.fromkeys(self.changes.dirty, 0.0)
        self.changes.dirty.clear()
        now = time.monotonic()
        due = sorted((at, key) for key, at in self.check_at.items() if at <= now)
        if due and not self.inquirer.check_broker():  # the entries stay due
            return math.inf
        began = time.monotonic()
        for _, key in due[:BATCH]:
            if time.monotonic() - began > MAX_STEP_DURATION:
                break
            self.check_at[key] = began + RETRY_INTERVAL
            for found in self.reader.load([key]):
                wait = self._try(found)
                self.check_at[key] = time.monotonic() + min(wait, MAX_INTERVAL)
        return max(0.0, min(self.check_at.values(), default=math.inf) - time.monotonic())

    def check_all(self) -> None:
        self.check_at = dict.fromkeys(self.check_at, 0.0)

    def _try(self, found: Found) -> float:
        if found.key in self.calls.false_records:
            return RETRY_INTERVAL
        try:
            wait = self._send_if_due(found)
        except Exception:  # the app's own code, which must not hold up the other entries
            if found.key not in self.failing:
                log.exception("cannot send the entry %s, retrying", found.name)
            self.failing.add(found.key)
            return RETRY_INTERVAL
        self.failing.discard(found.key)
        return wait

    def _send_if_due(self, found: Found) -> float:
        """Return the seconds until the next check of the entry."""
        # an imported task may make the calls of a rejected entry, and no gate holds it
        if found.key in self.instructions.withheld or found.key in self.copier.problems.reasons:
            return MAX_INTERVAL
        item = self.copier.converter.convert(found)
        task = item.fields["task"]
        if not task:
            self.unsent.discard(found.key)
            return MAX_INTERVAL
        entry = copy_entry(found.entry)  # `found` keeps the stored time
        if item.is_asked:
            last_run_at = self._last_asked(found)
        elif self._may_be_spent(entry, task):
            return MAX_INTERVAL
        else:
            last_run_at = self._last_slot(found, task["schedule"])
        entry.last_run_at = last_run_at and last_run_at.astimezone(self.reader.app.timezone)
        is_due, wait = self.reader.scheduler.is_due(entry)
        if is_due or found.key in self.unsent:
            if item.is_asked:
                self.unsent.add(found.key)
            if not self.turn.is_ours():  # the process may have been frozen since its last check
                return 0.0
            self._send(found, entry)
            if not item.is_asked:
                return 0.0  # Celery would count an interval from now, and not from its slot
        return wait if isinstance(wait, int | float) and wait > 0 else RETRY_INTERVAL

    def _send(self, found: Found, entry: Any) -> None:
        run = LastRun(found.key, self.reader.app.now().astimezone(UTC), (found.entry.total_run_count or 0) + 1)
        self.calls.send(found, entry, run)
        self.latest[found.key] = run.at
        self.unsent.discard(found.key)

    def _may_be_spent(self, entry: Any, task: Any) -> bool:
        """Return whether Punctual may have fired the only slot of a one-time entry."""
        if schedule_types.of(task["schedule"]).has_chosen_time:
            return bool(maybe_make_aware(datetime.fromisoformat(task["schedule"]["at"])) <= self.turn.boundary)
        if not task.get("max_runs"):
            return False
        slot = self.reader.app.now() + entry.schedule.remaining_estimate(entry.last_run_at)
        return bool(max(slot, task.get("starts_at") or slot) <= self.turn.boundary)

    def _last_slot(self, found: Found, schedule: Any) -> datetime:
        """Return the time after which the entry continues. An interval keeps the rhythm of its task."""
        last = max([self.turn.boundary, *self._last_calls(found)])
        if "anchor" not in schedule:
            return last
        anchor = self.instructions.anchors.get(found.key) or datetime.fromisoformat(schedule["anchor"])
        return last - (last - anchor) % timedelta(seconds=schedule["every"])

    def _last_asked(self, found: Found) -> datetime | None:
        """Return the last run of an entry that only this process starts. The request may have got no response."""
        times = self._last_calls(found)
        if due := self.copier.asker.due.get(found.key):
            times.append(due.at)
        if confirmed := self.copier.states.get(found.key, {}).get("last_run_at"):
            times.append(datetime.fromisoformat(confirmed))
        return max(times, default=None)

    def _last_calls(self, found: Found) -> list[datetime]:
        times = [found.entry.last_run_at, self.latest.get(found.key)]
        return [maybe_make_aware(each).astimezone(UTC) for each in times if each]
