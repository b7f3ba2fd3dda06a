"""The thread that sends calls through the app's own scheduler, on Punctual's request.

Every process has one, with or without the lease, because each call needs a claim: see
`punctual.celery.calling.sending`.
"""

from typing import Any

from celery import Celery

from punctual.celery.calling import beat_calls, sending
from punctual.celery.calling.caller import Caller
from punctual.celery.claiming.claims import Answer
from punctual.celery.scheduler import connections
from punctual.celery.scheduler.reading.readers import Reader
from punctual.types import Json


class OwnCaller(Caller):
    def __init__(self, scheduler: Any, reader: Reader, process: str) -> None:
        super().__init__(scheduler.app, process)
        self.scheduler = scheduler
        self.reader = reader
        beat_calls.observe()

    def _queues(self) -> list[str]:
        return [sending.scheduler_queue(self.app.conf.task_default_queue, self.scheduler.owner) + sending.SUFFIX]

    def _follow(self, entry: Json, answer: Json | None) -> None:
        self.entry = None
        if answer and entry["kind"] == sending.Step.CLAIM and answer["answer"] == Answer.GRANTED:
            self.entry = entry | beat_calls.send(self.app, answer["call"], self._apply)

    def _apply(self, _app: Celery, fields: Json) -> BaseException | None:
        key = fields["options"]["headers"][sending.ENTRY_HEADER]
        connections.close_old()
        found = self.reader.load_for_run(key)
        if found is None:
            return LookupError("The app no longer has this entry.")
        if found.error:
            return found.error
        if found.target != fields["target"]:  # the call would belong to no run, and bypass the restrictions of a key
            return LookupError("The entry in the app now has another target.")
        self.scheduler.sending_error = None
        self.scheduler.apply_entry(found.entry)
        return self.scheduler.sending_error  # type: ignore[no-any-return]
