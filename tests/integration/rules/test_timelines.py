"""Plays `comparison/timelines.py`. The schedulers are real, and each step waits for the previous one."""

import base64
import functools
import json
import os
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from comparison import timelines
from support import agenda, loopback
from support.browsing import KEY
from support.stores import GIVEN
from support.system import connected_app

from app import db
from app.schedule_sync import leases
from punctual.celery.shared import caller, sending
from punctual.celery.shared.reports import HEADER, OUTPUT_HEADER
from punctual.celery.worker import gate
from punctual.converters import stored_values

pytestmark = pytest.mark.slow

REQUESTS = sending.scheduler_queue("shop", "shop-beat") + sending.SUFFIX
RETRY_DELAY = 15


def job(case, value=None):
    """Has the signature of most targets."""


def with_session(session, case, value):
    """Has an argument that no entry gives."""


@functools.wraps(with_session)
def decorated(*_args, **_kwargs):
    """Stands for a decorator that supplies the first argument."""


class Receiver(connected_app.ConnectedApp):
    """Executes the messages of both sides. `shop.crash` kills its process, and `shop.retry` calls `self.retry` once."""

    def __init__(self, system):
        super().__init__(system.broker, system.workers, "shop@test")
        for name, function in {"job": job, "crash": job, "retry": job, "decorated": decorated}.items():
            self.celery.task(name=f"shop.{name}", shared=False)(function)
        self.clock, self.began = system.clock, system.clock.now()
        self.stock, self.followed = defaultdict(list), defaultdict(list)
        self.delayed = []

    def requests(self):
        return [message.headers for message in (*self.fetched, *self.delayed) if HEADER in message.headers]

    def step(self):
        delayed, self.delayed = self.delayed, []
        for message in delayed:
            self._start(message)
        return super().step()

    def _start(self, message):
        if (eta := message.headers["eta"]) and datetime.fromisoformat(eta) > self.clock.now():
            self.delayed.append(message)
            return
        args, kwargs, _ = message.decode()
        request = message.headers | {"args": args, "kwargs": kwargs, "delivery_info": message.delivery_info}
        task = self.celery.tasks[request["task"]]
        if HEADER in request and not gate._claim(self, task, request, gate._make_claim(task, request)):
            return
        self._note(request, message.properties.get("priority") or 0)
        if task.name == "shop.crash":
            self._report("failed", request, error={"type": "WorkerLostError", "message": "signal 9", "traceback": ""})
        elif task.name == "shop.retry" and not request["retries"]:
            self._report("waiting", request, seconds=RETRY_DELAY, duration=0)
            eta = self.clock.now() + timedelta(seconds=RETRY_DELAY)
            message.headers.update({"retries": 1, "eta": eta.isoformat(), OUTPUT_HEADER: {}})
            self.delayed.append(message)
        else:
            self._report("succeeded", request, result=None, duration=0)

    def _report(self, kind, request, **fields):
        if HEADER in request:
            super()._report(kind, request, **fields)

    def _note(self, request, priority):
        call = {
            "second": (self.clock.now() - self.began).total_seconds(),
            "args": request["args"],
            "text": repr(request["args"]),
            "headers": {name: value for name, value in request.items() if not stored_values.is_reserved(name)},
            "timelimit": list(request["timelimit"]),
            "expires": request["expires"] and datetime.fromisoformat(request["expires"]),
            "priority": priority,
        }
        (self.followed if HEADER in request else self.stock)[request["args"][0]].append(call)


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    folder = tmp_path_factory.mktemp("packages")
    agenda.install(folder, loopback.with_package_index(), "time-machine==3.6.0")
    return folder


@contextmanager
def start_beat(store, start, packages, log, **env):
    """Yield a function that calls a method of the stranger's `Beat`."""
    env["PYTHONPATH"] = os.pathsep.join(map(str, [packages, agenda.TESTS.parent, agenda.TESTS / "strangers"]))
    command = [sys.executable, "-m", "timeline", store, str(start.timestamp()), GIVEN["REDIS_URL"]]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with log.open("w") as errors, subprocess.Popen(command, env=env, cwd=log.parent, stderr=errors, **pipes) as process:

        def call(*words):
            print(json.dumps(words), file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, log.read_text()
            return json.loads(answer)

        yield call


def edit(beat, rows, second):
    for name, row in rows.items():
        for at, action, fields in ((0, "create", {}), *row.edits):
            if at == second:
                beat("edit", action, name, row.entry, fields)


def step(beat, rows, second, *, is_followed=False):
    beat("move", second)
    edit(beat, rows, second)
    if second == 0:
        beat("start")
    if second == 0 and is_followed:  # its broker is in memory, so no worker can record its inquiry
        owner, process = beat("ask_for_lease")
        with db.transaction() as session:
            leases.note_on_broker(session, owner, process)
    beat("tick")


def play(system, receiver, rows, stock, followed):
    for second in range(timelines.LENGTH):
        step(stock, rows, second)
        step(followed, rows, second, is_followed=True)
        system.settle()
        for beat in (stock, followed):
            edit(beat, rows, second + timelines.AFTER_FIRING)
        while request := system.broker.receive(REQUESTS):
            claim = caller._make_claim(request)
            if outcome := followed("send", claim, receiver.ask(claim, 0)):
                receiver.ask(outcome, 0)
        if messages := stock("take_messages") + followed("take_messages"):
            system.broker.deliver(connected_app.QUEUE, messages)
            system.settle()
        system.advance(1)


def mistimed(calls, rows):
    seconds = {name: [call["second"] for call in calls[name]] for name in rows}
    return {name: seconds[name] for name, row in rows.items() if seconds[name] != row.calls}


@pytest.mark.parametrize("store", timelines.TABLES)
def test_each_entry_gets_the_calls_of_its_own_beat(store, packages, address, make_system, tmp_path):
    rows, log = timelines.TABLES[store], tmp_path / "followed.log"
    with make_system() as system:
        system.run_for(5)
        receiver = Receiver(system)
        system.apps.append(receiver)
        system.settle()
        with (
            start_beat(store, receiver.began, packages, tmp_path / "stock.log") as stock,
            start_beat(store, receiver.began, packages, log, PUNCTUAL_URL=address, PUNCTUAL_KEY=KEY) as followed,
        ):
            play(system, receiver, rows, stock, followed)

    warnings = log.read_text().splitlines()
    assert mistimed(receiver.stock, rows) == {}
    assert mistimed(receiver.followed, rows) == {}, warnings
    for name, row in rows.items():
        if row.differs:
            part, words = row.differs
            [warning] = [line for line in warnings if f"the entry {name} differs" in line and words in line]
            warnings.remove(warning)
            for ours, stock_call in zip(receiver.followed[name], receiver.stock[name], strict=True):
                assert ours.pop(part) != stock_call.pop(part)
        assert receiver.followed[name] == receiver.stock[name]
    assert warnings == []


@pytest.mark.parametrize("store", timelines.TABLES)
def test_the_fallback_sends_each_entry_at_the_times_of_its_own_beat(store, packages, tmp_path):
    rows = {}
    for name, row in timelines.TABLES[store].items():
        is_left_to_punctual = 0 in row.calls or row.entry.get("last_run_at", 0) < 0  # its slot precedes the outage
        if not is_left_to_punctual and "task" not in row.entry:  # no worker crashes or retries here
            rows[name] = row
    start, log = datetime(2090, 1, 10, 12, 0, 5, tzinfo=UTC), tmp_path / "fallback.log"
    env = {"FALLBACK": "1", "PUNCTUAL_URL": "https://punctual.invalid", "PUNCTUAL_KEY": KEY}
    calls = defaultdict(list)
    with start_beat(store, start, packages, log, **env) as beat:
        for second in range(timelines.LENGTH):
            step(beat, rows, second)
            edit(beat, rows, second + timelines.AFTER_FIRING)
            for message in beat("take_messages"):
                [name, *_], _, _ = json.loads(base64.b64decode(message["body"]))
                delay = rows[name].entry.get("options", {}).get("countdown", 0)
                calls[name].append({"second": second + delay})

    assert mistimed(calls, rows) == {}, log.read_text()
