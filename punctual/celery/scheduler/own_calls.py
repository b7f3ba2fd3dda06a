"""The thread that sends calls through the app's own scheduler, on Punctual's request.

Every process has one, with or without the lease, because each call needs a claim: see
`punctual.celery.shared.sending`.
"""

from datetime import datetime
from typing import Any

from celery import Celery
from celery.utils.time import maybe_make_aware

from punctual.celery.scheduler import connections
from punctual.celery.scheduler.reading.readers import Found, Reader
from punctual.celery.shared import beat_calls, sending
from punctual.celery.shared.caller import Caller
from punctual.types import Json


class OwnCaller(Caller):
    def __init__(self, scheduler: Any, reader: Reader, process: str) -> None:
        super().__init__(scheduler.app, process)
        self.scheduler = scheduler
        self.reader = reader
        self.apply = self._apply
        beat_calls.observe()

    def _queues(self) -> list[str]:
        identity = self.scheduler.punctual_identity
        if not identity.is_known:  # a request for another schedule of the app would fail here
            return []
        return [sending.scheduler_queue(self.app.conf.task_default_queue, identity.owner) + sending.SUFFIX]

    def _apply(self, _app: Celery, fields: Json) -> BaseException | None:
        key = fields["options"]["headers"][sending.ENTRY_HEADER]
        connections.close_old()
        loaded_at = self.app.now()
        found = self.reader.load_for_run(key)
        if found is None:
            return LookupError("The app no longer has this entry.")
        if found.error:
            return found.error
        if found.target != fields["target"]:  # the call would belong to no run, and bypass the restrictions of a key
            return LookupError("The entry in the app now has another target.")
        if _is_covered(found, fields.get("covered_after"), loaded_at):
            return None
        self.scheduler.sending_error = None
        self.scheduler.apply_entry(found.entry)
        return self.scheduler.sending_error  # type: ignore[no-any-return]


def _is_covered(found: Found, slot: str | None, loaded_at: datetime) -> bool:
    """Return whether the app has sent a call itself since the slot of a run.

    An ordinary beat that ran during an outage has sent this very slot, and Punctual may not have learned that yet. The
    stored time is no run of Punctual, because none is written back while an earlier one is unsent.
    """
    entry = found.entry
    # without a run, or in a disabled row, the time is that of an edit
    if slot is None or not found.is_enabled or not entry.total_run_count or not entry.last_run_at:
        return False
    # A future time is no call. Neither is the present one, which django-celery-beat 2.5 gives to a row without a time.
    return bool(datetime.fromisoformat(slot) < maybe_make_aware(entry.last_run_at) < loaded_at)
