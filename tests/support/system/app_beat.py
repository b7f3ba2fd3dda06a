"""The `celery beat` of the app `shop` without threads, and the network between it and a `System`."""

from typing import NamedTuple

import httpx
from celery import Celery, beat
from kombu import Producer

import punctual.celery
from app import messages
from punctual import Client
from punctual.celery.claiming import claims
from punctual.celery.scheduler import asking, changes, copier, fallback, handover, inquiries, lease, turn, way_back
from support.system.broker import url_of
from support.system.clock import _TimeModule
from support.system.connected_app import QUEUE
from workers.apps.app_claims import AppClaims

STEP = 2.5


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

    def add(self, name, schedule):
        self.schedule[name] = {"task": "shop.note", "args": [name], "schedule": schedule}

    def task(self, name):
        return self.system.get(f"/tasks/by-name/{name}")

    def times(self, name, sender=None):
        return [call.at for call in self.calls if call.name == name and sender in {None, call.sender}]

    @property
    def now(self):
        return self.system.clock.elapsed.total_seconds()

    def stop(self, *parts):
        """Stop some of `web`, `beats` and `workers`."""
        self.down.update(parts)

    def start(self, *parts):
        self.down.difference_update(parts)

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
        broker = self.system.broker
        while "workers" not in self.down and (message := broker.receive(claims.QUEUE)):
            self.app_claims._receive(Producer(broker.channel, serializer="json"), message)
        while message := broker.receive(QUEUE):
            sender, slot = "app", self.now
            if reference := messages.RunReference.read(message.headers.get(messages.HEADER)):
                sender, slot = "punctual", (reference.slot - self.system.clock.start).total_seconds()
            self.calls.append(Call(message.decode()[0][0], self.now, sender, slot))


class _Process:
    def __init__(self, shop, broker=None, **settings):
        self.shop = shop
        self.is_frozen = self.is_cut_off = self.loses_responses = False
        self.app = Celery("shop", broker=broker or url_of("shop"), set_as_current=False)
        self.app.conf.update(task_default_queue=QUEUE, result_expires=0, beat_schedule=dict(shop.schedule), **settings)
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

    def step(self):
        self._work()  # first, because after a freeze this thread may be ahead of that of the lease
        self.scheduler.lease.renew()
        self._work()

    def _work(self):
        assert any(self.scheduler.handover.step() > 0 for _ in range(20)), "the process spins"


class OrdinaryBeat(_Process):
    """`celery beat` in a connected app."""

    def __init__(self, shop):
        super().__init__(shop)
        self.scheduler = beat.PersistentScheduler(self.app, schedule_filename=str(shop.folder / "schedule"))
        inquirer = inquiries.Inquirer(self.app, "shop-beat", "celery beat", is_ordinary=True)
        self.release = way_back.Release(self._attach(Client()), "shop-beat", inquirer)

    def step(self):
        self.release.pause()
        for _ in range(2 * len(self.shop.schedule)):
            self.scheduler.tick()

    def end(self):
        self.release.inquirer.close()
        super().end()
