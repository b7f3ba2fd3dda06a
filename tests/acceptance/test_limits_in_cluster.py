"""The effect of a limit at the receiver, while processes of Punctual are killed."""

import signal
import threading
import time
from collections import Counter
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from statistics import mean

import pytest
from support.stores import BROKER, poll

CALL = 0.1
"""Seconds after which the receiver answers."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        receiver = self.server
        with receiver.lock:
            receiver.calls.append((self.headers["Idempotency-Key"], time.monotonic()))
            receiver.open += 1
            receiver.most = max(receiver.most, receiver.open)
        time.sleep(CALL)
        with receiver.lock:
            receiver.open -= 1
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Receiver(ThreadingHTTPServer):
    """Records each call, and how many calls were open at the same time."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock, self.calls, self.open, self.most = threading.Lock(), [], 0, 0

    def handle_error(self, *_):
        """Ignore the broken connections of a killed worker."""

    def per_second(self):
        """Return the number of calls in each full second, from the first call on."""
        times = sorted(at for _, at in self.calls)
        counts = Counter(int(at - times[0]) for at in times)
        return [counts[second] for second in range(int(times[-1] - times[0]))]


@contextmanager
def receiving():
    with Receiver() as receiver:
        thread = threading.Thread(target=receiver.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        yield receiver
        receiver.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def stack(make_stack):
    stack = make_stack(BROKER)
    stack.start_all()
    stack.start_worker(2)
    yield stack
    stack.stop_all()


def call(stack, receiver, count):
    """Create tasks that call the receiver once, all under one limit."""
    stack.api.put("/limits/crm", json={"concurrency": 20, "per_second": 50}).raise_for_status()
    url = f"http://127.0.0.1:{receiver.server_port}/"
    item = {"target": "http.request", "kwargs": {"url": url}, "schedule": {"type": "now"}, "limit": "crm"}
    for start in range(0, count, 1000):
        items = [item] * min(1000, count - start)
        stack.api.post("/tasks/bulk", json={"items": items}, timeout=60).raise_for_status()


def is_done(stack):
    [limit] = [limit for limit in stack.api.get("/limits").json()["items"] if limit["name"] == "crm"]
    return limit["running"] == limit["waiting"] == 0


@pytest.mark.promise
def test_a_limit_holds_while_a_beat_and_a_worker_are_killed(stack):
    with receiving() as receiver:
        call(stack, receiver, 2000)
        poll(lambda: len(receiver.calls) >= 500, within=30, every=0.05)
        stack.stop("beat", 1, sig=signal.SIGKILL)
        poll(lambda: len(receiver.calls) >= 1000, within=30, every=0.05)
        stack.stop("worker", 1, sig=signal.SIGKILL)
        poll(lambda: len({run for run, _ in receiver.calls}) >= 2000 and is_done(stack), within=60, every=0.2)
    repeated = len(receiver.calls) - 2000
    print(f"most at once: {receiver.most}, repeated: {repeated}, per second: {receiver.per_second()}")
    assert repeated <= 20, "only calls that the killed worker had not recorded"
    assert receiver.most <= 20
    assert max(receiver.per_second()) <= 75, "50, and the delayed calls of the second before"
    assert mean(receiver.per_second()) >= 45, "a busy machine may lose starts, but only in a few seconds"
