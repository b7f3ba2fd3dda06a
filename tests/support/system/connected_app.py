"""A worker of the connected app `shop`, with the client's real gate and sender. A few lists replace Celery's pool.

Reports pass through the broker. Claims go straight to the code that answers them, if a worker can be reached.
"""

import inspect
from collections import deque
from typing import NamedTuple

from celery import Celery
from kombu.exceptions import OperationalError

from app import clock
from app.shards import availability
from punctual.celery.shared.reports import HEADER, MARKER_HEADER
from punctual.celery.worker import gate
from punctual.celery.worker.beside import claimer
from punctual.celery.worker.beside.sender import Sender
from punctual.celery.worker.beside.worker_state import WorkerState
from support.system.broker import url_of
from support.system.clock import Timer
from workers.apps import app_claims, shard_calls

QUEUE = "shop"

SETTINGS = {"PUNCTUAL_EXTERNAL_TARGETS": f"shop.*@{QUEUE}"}

PREFETCH_MULTIPLIER = 4
"""Celery's default."""


def note(text, seconds=0):
    """Occupy a process for some seconds. Return the text."""


class _Busy(NamedTuple):
    request: dict
    text: str
    seconds: float
    until: float


class ConnectedApp:
    """Has the target `shop.note`. Set `is_silent` to freeze it."""

    def __init__(self, broker, workers, name, processes=2):
        self.broker = broker
        self.workers = workers
        self.name = name
        self.host = name.partition("@")[0]
        self.processes = processes
        self.is_silent = False
        self.notes = []
        """The text of each execution, in the order of their starts."""
        self.fetched = deque()
        self.busy = []
        self.notices = []
        self.claims = shard_calls.Claims(app_claims.answer)
        self.sweep_timer = Timer(claimer.SWEEP_INTERVAL)
        self.celery = Celery("shop", broker=url_of(self.host), set_as_current=False)
        self.celery.conf.task_default_queue = QUEUE
        self.task = self.celery.task(name="shop.note", shared=False)(note)
        self.sender = _Sender(self)

    def disconnect(self):
        """Cut the link to the broker. Running tasks continue."""
        self.broker.disconnected.add(self.host)

    def reconnect(self):
        self.broker.disconnected.discard(self.host)

    def close(self):
        self.sender._disconnect()
        self.celery.close()

    def step(self):
        """Do all due work. Return whether a message was received."""
        if self.is_silent:
            return False
        self._finish()
        has_received = self._fetch()
        while self.fetched and len(self.busy) < self.processes:
            self._start(self.fetched.popleft())
            self._finish()
        self._send_notices()
        self.sender.step()
        return has_received

    def requests(self):
        """Return the requests that wait for a process or execute."""
        return [*(message.headers for message in self.fetched), *(busy.request for busy in self.busy)]

    def _fetch(self):
        if not self.broker.is_reachable(self.host):
            self._return_fetched()
            return False
        has_received = False
        while len(self.fetched) < self.processes * PREFETCH_MULTIPLIER:
            message = self.broker.receive(QUEUE)
            if message is None:
                break
            has_received = True
            if MARKER_HEADER in message.headers:
                self.sender.markers.update(message.headers[MARKER_HEADER])
            else:
                self.fetched.append(message)
        return has_received

    def _return_fetched(self):
        """Requeue unacknowledged messages, as a broker does when a connection ends."""
        self.broker.deliver(QUEUE, [message.serializable() for message in self.fetched])
        self.fetched.clear()

    def _start(self, message):
        args, kwargs, _ = message.decode()
        request = message.headers | {"args": args, "kwargs": kwargs, "delivery_info": message.delivery_info}
        claim = gate._make_claim(self.task, request)
        if not gate._claim(self, self.task, request, claim):
            return
        call = inspect.signature(note).bind(*request["args"], **request["kwargs"])
        call.apply_defaults()
        text, seconds = call.args
        self.notes.append(text)
        self.busy.append(_Busy(request, text, seconds, clock.monotonic() + seconds))
        if not request[HEADER]["is_granted"]:
            self._report("started", request)

    def _finish(self):
        for busy in list(self.busy):
            if busy.until <= clock.monotonic():
                self.busy.remove(busy)
                self._report("succeeded", busy.request, result=busy.text, duration=busy.seconds)

    def _report(self, kind, request, **fields):
        self.sender.add({"kind": kind, "run": request[HEADER], "at": clock.monotonic(), **fields})

    def _send_notices(self):
        """Send the outcomes of unanswered claims, and ask for overdue runs if a process is free."""
        if not self._gets_answers():
            return
        if self.notices:
            self.claims.answer(self.notices, self.name)
            self.notices = []
        if len(self.busy) < self.processes and self.sweep_timer.take_turn():
            availability.attempt_each(lambda _shard: app_claims.sweep([QUEUE]))

    def _gets_answers(self):
        return self.broker.is_reachable(self.host) and any(worker.answers_claims() for worker in self.workers)

    # The gate calls these two, as it calls those of `claimer.Claimant`

    def ask(self, claim, _timeout):
        if not self._gets_answers():
            return None
        entries, self.notices = [*self.notices, claim], []
        return self.claims.answer(entries, self.name).get(claim["id"])

    def notify(self, notice):
        self.notices.append(notice)


class _Sender(Sender):
    """Sends the reports of a `ConnectedApp`. It ignores the orders to stop runs."""

    def __init__(self, owner):
        super().__init__(owner.celery, owner.name, cancel=lambda _answer: None, state=_State(owner))

    def step(self):
        try:
            self._step()
        except (ConnectionError, OperationalError):
            self._disconnect()


class _State(WorkerState):
    """Reads the lists of a `ConnectedApp`."""

    def __init__(self, owner):
        super().__init__({"queues": [QUEUE], "lasting_queues": [QUEUE]})
        self.owner = owner

    def is_receiving(self):
        return True

    def held_references(self):
        return {request["id"]: request[HEADER] for request in self.owner.requests()}
