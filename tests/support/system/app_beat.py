"""The `celery beat` of the app `shop` without threads, and the network between it and a `System`."""

import itertools
import threading
from types import SimpleNamespace
from typing import NamedTuple
from uuid import uuid4

import httpx
from celery import Celery, Task, beat, signals
from celery.schedules import BaseSchedule
from celery.utils.dispatch import Signal
from kombu import Producer

import punctual.celery
from app import messages
from punctual import Client
from punctual.celery.scheduler import (
    asking,
    changes,
    copier,
    fallback,
    handover,
    inquiries,
    lease,
    own_calls,
    turn,
    way_back,
)
from punctual.celery.shared import beat_calls, caller, claims
from support.system.broker import PUNCTUAL, url_of
from support.system.clock import _TimeModule
from support.system.connected_app import QUEUE, note
from workers.apps.app_claims import AppClaims

STEP = 2.5

KINDS = {
    "plain": {},
    "sent by a worker": {"task": "shop.traced"},
    "sent by the beat": {"options": {"countdown": 0}},
}
"""The fields of an entry that decide who sends its calls while Punctual keeps the time."""


class Traced(Task):
    """Has its own sending code, so a worker of the app sends its calls."""

    def apply_async(self, *args, **options):
        return super().apply_async(*args, **options)


class LibraryClocked(BaseSchedule):
    """Replaces `clocked` of django-celery-beat. Its row permits one call, which is shown here by the last run."""

    __module__ = "django_celery_beat.clockedschedule"  # otherwise `is_due` would count as the app's own code

    def __init__(self, clocked_time):
        super().__init__()
        self.clocked_time = clocked_time

    def __repr__(self):
        return f"<clocked: {self.clocked_time}>"

    def is_due(self, last_run_at):
        return last_run_at < self.clocked_time <= self.now(), STEP


class OneOff(LibraryClocked):
    """Can be pickled into the schedule file, because its module exists."""

    def __reduce__(self):
        return OneOff, (self.clocked_time,)


class Call(NamedTuple):
    name: str
    at: float
    sender: str
    """`punctual` or `app`."""
    slot: float
    """The app names no slot, and its call stands for the newest one. So this is then the time of the call."""


class Shop:
    """Lets time pass, and lists the calls that arrive in the app's queue. Times are seconds since the start."""

    def __init__(self, system, monkeypatch, folder):
        self.system, self.folder = system, folder
        self.schedule = {}
        self.processes = []
        self.calls = []
        self.down = set()
        self.app_claims = AppClaims()
        for module in (asking, changes, copier, fallback, handover, inquiries, lease, turn):
            monkeypatch.setattr(module, "time", _TimeModule(system.clock))
        monkeypatch.setattr(Celery, "now", lambda _app: system.clock.now())
        # A starting beat waits for the workers, so they answer whenever it reads the time.
        seconds = itertools.count()
        monkeypatch.setattr(way_back, "time", SimpleNamespace(monotonic=lambda: self.answer() or next(seconds)))
        for signal in vars(signals).values():  # `connect` never removes its receivers
            if isinstance(signal, Signal):
                monkeypatch.setattr(signal, "receivers", list(signal.receivers))
                monkeypatch.setattr(signal, "sender_receivers_cache", type(signal.sender_receivers_cache)())
        self.worker_app = make_app()
        punctual.celery.connect(self.worker_app)
        beat_calls.observe()
        self.worker = _Calling(self, caller.Caller(self.worker_app, "shop@test", lambda: [QUEUE]))

    def close(self):
        for process in list(self.processes):
            process.end()
        self.worker_app.close()

    def add(self, name, schedule, kind="plain"):
        self.schedule[name] = {"task": "shop.note", "args": [name], "schedule": schedule} | KINDS[kind]

    def task(self, name):
        return self.system.get(f"/tasks/by-name/{name}")

    def times(self, name, sender=None):
        return [call.at for call in self.calls if call.name == name and sender in {None, call.sender}]

    @property
    def now(self):
        return self.system.clock.elapsed.total_seconds()

    def stop(self, *parts):
        """Stop `web`, `beats` or `workers`. `link` cuts Punctual from the broker, and `beat-link` only its beats."""
        self.down.update(parts)
        self._set_link()

    def start(self, *parts):
        self.down.difference_update(parts)
        self._set_link()

    def _set_link(self):
        self.system.broker.disconnected.discard(PUNCTUAL)
        if self.down & {"link", "beat-link"}:
            self.system.broker.disconnected.add(PUNCTUAL)

    def run_to(self, seconds):
        while self.now < seconds:
            self.system.advance(STEP)
            self.step()

    def step(self):
        if "beats" not in self.down:  # first, so that a returning beat is ahead of each report
            self.system.tick()
        for process in self.processes:
            if not process.is_frozen:
                process.step()
        self.worker.step()
        self.answer()
        while message := self.system.broker.receive(QUEUE):
            sender, slot = "app", self.now
            if reference := messages.RunReference.read(message.headers.get(messages.HEADER)):
                sender, slot = "punctual", (reference.slot - self.system.clock.start).total_seconds()
            self.calls.append(Call(message.decode()[0][0], self.now, sender, slot))

    def answer(self):
        """Let Punctual's workers answer the waiting claims and inquiries."""
        broker = self.system.broker
        while not self.down & {"workers", "link"} and (message := broker.receive(claims.QUEUE)):
            self.app_claims._receive(Producer(broker.channel, serializer="json"), message)


def make_app(broker=None):
    app = Celery("shop", broker=broker or url_of("shop"), set_as_current=False)
    app.conf.update(task_default_queue=QUEUE, result_expires=0)
    app.task(name="shop.traced", base=Traced, shared=False)(note)
    return app


class _Calling:
    """Takes the steps of a `Caller`, whose thread would wait for each answer."""

    def __init__(self, shop, thread):
        self.shop, self.thread = shop, thread
        self.replies = str(uuid4())
        self.is_waiting = False

    def step(self):
        broker, thread = self.shop.system.broker, self.thread
        while broker.is_available:
            if thread.entry is None:
                request = next(filter(None, map(broker.receive, thread._queues())), None)
                if request is None:
                    return
                thread.entry = caller._make_claim(request)
            if not self.is_waiting:
                content = {"entries": [thread.entry], "worker": thread.worker, "sweep": []}
                producer = Producer(broker.channel, serializer="json")
                producer.publish(content, routing_key=claims.QUEUE, reply_to=self.replies)
                self.is_waiting = True
            self.shop.answer()
            reply = broker.receive(self.replies)
            if reply is None:
                return
            self.is_waiting = False
            thread._follow(thread.entry, reply.decode()["answers"][thread.entry["id"]])


class _Process:
    def __init__(self, shop, broker=None, **settings):
        self.shop = shop
        self.is_frozen = self.is_cut_off = self.loses_responses = False
        self.app = make_app(broker)
        self.app.conf.update({"beat_schedule": dict(shop.schedule)} | settings)
        shop.processes.append(self)

    def end(self):
        """End without a notice to Punctual."""
        self.shop.processes.remove(self)
        self.scheduler.close()
        self.app.close()

    def _attach(self, client):
        client.close()
        client._http = httpx.Client(base_url="http://punctual.invalid", transport=httpx.MockTransport(self._forward))
        return client

    def _forward(self, request):
        if "web" in self.shop.down or self.is_cut_off:
            raise httpx.ConnectError("refused")
        response = self.shop.system.client.post(request.url.path, data=request.content, content_type="application/json")
        assert response.status_code in {200, 409}, response.text
        if self.loses_responses:
            raise httpx.ReadTimeout("lost")
        return httpx.Response(response.status_code, content=response.data)


class Follower(_Process):
    """`celery beat -S punctual.celery:Scheduler`."""

    def __init__(self, shop, file="schedule", **options):
        super().__init__(shop, **options)
        self.scheduler = punctual.celery.Scheduler(self.app, schedule_filename=str(shop.folder / file))
        self._attach(self.scheduler.lease.client)
        self._attach(self.scheduler.copier.client)
        reader, process = self.scheduler.copier.reader, self.scheduler.lease.process
        self.calling = _Calling(shop, own_calls.OwnCaller(self.scheduler, reader, process))

    def step(self):
        self._work()  # first, because after a freeze this thread may be ahead of that of the lease
        self.scheduler.lease.renew()
        self._work()
        self.scheduler.caller = threading.current_thread()
        try:
            self.calling.step()
        finally:
            self.scheduler.caller = None

    def _work(self):
        assert any(self.scheduler.handover.step() > 0 for _ in range(20)), "the process spins"
        if self.scheduler.should_sync():  # as Celery does after each tick
            self.scheduler._do_sync()


class OrdinaryBeat(_Process):
    """`celery beat` in a connected app."""

    def __init__(self, shop, file="schedule", kind=beat.PersistentScheduler, **options):
        super().__init__(shop, **options)
        self.scheduler = kind(self.app, schedule_filename=str(shop.folder / file))
        self.release = way_back.prepare(self.scheduler, self._attach(Client()))
        way_back._write_back(self.scheduler, self.release, self.release.pause(with_entries=True))

    def step(self):
        self.release.pause()
        for _ in range(2 * len(self.scheduler.schedule)):
            self.scheduler.tick()

    def end(self):
        self.release.inquirer.close()
        super().end()
