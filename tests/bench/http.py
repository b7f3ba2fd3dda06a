"""HTTP calls: how long after its slot each one reaches the server, and what memory they take."""

import json
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

from app import clock, db, settings
from app.messages import PRELOAD_WINDOW
from app.runs import limits
from bench import environment, lateness, load, scale, shapes, usage
from bench.app_starts import RELEASE
from bench.figures import Figure
from bench.receiver import HOSTS
from bench.shapes import Shape
from deploy.local import supervisor
from drill import previous_release

TARGET = "http.request"
CALLS = scale.count(shapes.INSTANT.count)
QUICK = "/100/0"
IN_FLIGHT = scale.count(2_000)
STEADY = f"{lateness.PER_SECOND} HTTP calls/s for {lateness.SECONDS} s"


@dataclass(frozen=True, kw_only=True)
class Receiver:
    """A server that notes when each call arrived."""

    port: int
    certificate: Path | None = None

    def url(self, host: str = HOSTS[0]) -> str:
        return f"{'https' if self.certificate else 'http'}://{host}:{self.port}"

    def call(self, path: str, host: str = HOSTS[0]) -> dict[str, Any]:
        """Return the arguments of a call. It has its own URL and body, so that no cache can answer for it."""
        order = uuid4().hex
        body = {"event": "order.due", "order": order}
        return {"method": "POST", "url": f"{self.url(host)}{path}?order={order}", "json": body, "timeout": 60}

    def arrivals(self) -> dict[str, float]:
        """Return the time at which the call of each run arrived first."""
        return dict(reversed(self._get("/")))

    def wait_for(self, count: int, *, within: float) -> dict[str, float]:
        """Return the arrivals of so many calls. Polling the database instead would delay them."""
        end = time.monotonic() + within
        while self._get("/count") < count and time.monotonic() < end:
            time.sleep(0.25)
        if len(arrivals := self.arrivals()) != count:
            raise environment.NotReached(f"{len(arrivals)} of {count} calls reached the server")
        return arrivals

    def _get(self, path: str) -> Any:
        trust = ssl.create_default_context(cafile=self.certificate) if self.certificate else None
        with urllib.request.urlopen(self.url() + path, context=trust) as response:
            return json.load(response)


def burst(shape: Shape = shapes.INSTANT) -> list[Figure]:
    """Measure a burst. Its processor time includes the preloading, and the removal of its entries from Redis."""
    with _running() as receiver:
        with db.transaction() as session:
            limits.save(session, db.now(session), shapes.LIMIT, {"concurrency": 100_000, "per_second": None})
        first = slot_ahead(shape.count)
        slots = [first + timedelta(seconds=delay) for delay in shape.delays()]
        _fill(receiver, slots, QUICK, HOSTS[:1], **shape.fields)
        time.sleep(max(0.0, (first - clock.now()).total_seconds() - settings.load().PUNCTUAL_PRELOAD_LEAD))
        meter = usage.Meter(usage.punctual())
        arrivals = _arrivals(receiver, slots)
        load.wait_until_unscheduled(due_by=slots[-1] + PRELOAD_WINDOW)
        return [shape.last_arrival(max(arrivals.values()) - first.timestamp()), *meter.per_call(shape)]


def burst_without_preload() -> list[Figure]:
    """Measure a burst with preloading and without, because only figures of the same minutes are comparable."""
    preloaded = shapes.INSTANT.last_arrival(max(_burst(CALLS, QUICK)))
    environment.clean()
    with receiving() as receiver, load.running(env={"PUNCTUAL_PRELOAD_LEAD": "0"}):
        delays = _send(receiver, [slot_ahead(CALLS)] * CALLS, QUICK)
    return [preloaded, shapes.INSTANT.last_arrival(max(delays), "no preloading")]


def burst_100k() -> list[Figure]:
    count = 100_000
    with _running() as receiver, usage.worker_memory() as samples:
        _send(receiver, [slot_ahead(count)] * scale.count(count), QUICK)
    return [Figure(name=f"{count:,} HTTP calls of 100 ms: worker's memory", value=max(samples), unit="MB")]


def slow() -> list[Figure]:
    return [Figure(name="1,000 HTTP calls of 1 s: last arrival", value=max(_burst(1_000, "/1000/0")), unit="s")]


def stalled() -> list[Figure]:
    delays = _burst(10_000, "/100/5")
    return [Figure(name="10,000 HTTP calls, 5 % take 30 s: last arrival", value=max(delays), unit="s")]


def encrypted() -> list[Figure]:
    delays = _burst(CALLS, QUICK, HOSTS, is_encrypted=True)
    return [Figure(name=f"10,000 HTTPS calls to {len(HOSTS)} hosts: last arrival", value=max(delays), unit="s")]


def encrypted_to_one_host() -> list[Figure]:
    delays = _burst(CALLS, QUICK, is_encrypted=True)
    return [Figure(name="10,000 HTTPS calls to one host: last arrival", value=max(delays), unit="s")]


def steady() -> list[Figure]:
    """Calls at random instants."""
    with _running() as receiver:
        return lateness.spread(STEADY, _send_steadily(receiver))


def steady_released() -> list[Figure]:
    """The same with the beats and the worker of RELEASE, on the present schema."""
    with tempfile.TemporaryDirectory() as folder, receiving() as receiver:
        code = previous_release.extract(Path(folder, "code"), RELEASE)
        beat, worker = (line.replace("celery ", f"celery --workdir {code} ", 1) for line in (load.BEAT, load.WORKER))
        with load.running(beat=beat, worker=worker, env={"PYTHONPATH": str(code), "PYTHONSAFEPATH": "1"}):
            return lateness.spread(STEADY, _send_steadily(receiver), RELEASE)


def _send_steadily(receiver: Receiver) -> list[float]:
    slots = lateness.instants(slot_ahead(lateness.PER_SECOND * lateness.SECONDS))
    return _send(receiver, slots, QUICK)


def memory() -> list[Figure]:
    """The event loop processes while calls wait for their answers."""
    with _running() as receiver:
        slot = slot_ahead(IN_FLIGHT)
        milliseconds = scale.pick(20_000, tiny=5_000)
        _fill(receiver, [slot] * IN_FLIGHT, f"/{milliseconds}/0", HOSTS[:8])
        seconds_left = (slot - clock.now()).total_seconds()
        load.wait_for("running", IN_FLIGHT, since=slot, within=seconds_left + 15, target=TARGET)
        value = usage.megabytes(usage.event_loops())
        load.wait_for("succeeded", IN_FLIGHT, since=slot, within=60, target=TARGET)
    return [Figure(name=f"event loop processes with {IN_FLIGHT:,} HTTP calls in flight", value=value, unit="MB")]


def slot_ahead(count: int) -> datetime:
    """Return a whole second that leaves an idle machine enough time to create and preload `count` tasks."""
    return (clock.now() + timedelta(seconds=6 + scale.count(count) / 1_800)).replace(microsecond=0)


def _burst(count: int, path: str, hosts: Sequence[str] = HOSTS[:1], *, is_encrypted: bool = False) -> list[float]:
    with _running(is_encrypted=is_encrypted) as receiver:
        return _send(receiver, [slot_ahead(count)] * scale.count(count), path, hosts)


def _send(receiver: Receiver, slots: Sequence[datetime], path: str, hosts: Sequence[str] = HOSTS[:1]) -> list[float]:
    _fill(receiver, slots, path, hosts)
    return _delays(receiver, slots)


def _delays(receiver: Receiver, slots: Sequence[datetime]) -> list[float]:
    """Return the seconds from its slot to the arrival of each call."""
    arrivals = _arrivals(receiver, slots)
    with environment.connection() as database:
        rows = database.execute("SELECT id, scheduled_for FROM runs WHERE target = %s", [TARGET]).fetchall()
    return [arrivals[str(run)] - slot.timestamp() for run, slot in rows]


def _arrivals(receiver: Receiver, slots: Sequence[datetime]) -> dict[str, float]:
    """Return when the call of each run arrived, once all runs have succeeded."""
    arrivals = receiver.wait_for(len(slots), within=(slots[-1] - clock.now()).total_seconds() + 120)
    load.wait_for("succeeded", len(slots), since=slots[0], within=60, target=TARGET)
    return arrivals


def _fill(receiver: Receiver, slots: Sequence[datetime], path: str, hosts: Sequence[str], **fields: Any) -> None:
    for host, part in zip(hosts, _shares(slots, len(hosts)), strict=True):
        load.fill(part, target=TARGET, own_kwargs=partial(receiver.call, path, host), **fields)
    load.wait_until_synced(before=slots[0])


def _shares(slots: Sequence[datetime], count: int) -> list[Sequence[datetime]]:
    return [slots[number::count] for number in range(count)]


@contextmanager
def _running(*, is_encrypted: bool = False) -> Iterator[Receiver]:
    """Run a receiver, beats and a worker."""
    with receiving(is_encrypted=is_encrypted) as receiver:
        # with the machine's SSL_CERT_DIR, libcurl would read the authorities again for each connection
        env = {"SSL_CERT_FILE": str(receiver.certificate), "SSL_CERT_DIR": ""} if receiver.certificate else {}
        with load.running(env=env):
            yield receiver


@contextmanager
def receiving(*, is_encrypted: bool = False) -> Iterator[Receiver]:
    with tempfile.TemporaryDirectory() as folder:
        certificate = _certificate(Path(folder)) if is_encrypted else None
        receiver = Receiver(port=supervisor.free_port(), certificate=certificate)
        line = f"bench.receiver {receiver.port} {certificate or ''}"

        def answers() -> bool:
            try:
                return receiver.arrivals() == {}
            except OSError:
                return False

        with environment.running({"receiver": line}):
            environment.wait(answers, within=20, missing=lambda: "the receiver did not start")
            yield receiver


def _certificate(folder: Path) -> Path:
    """Make a certificate for all hosts, in one file with its key."""
    combined_file = folder / "receiver.pem"
    names = ",".join(f"IP:{host}" for host in HOSTS)
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", "/CN=receiver", "-addext", f"subjectAltName={names}", "-keyout", "key.pem", "-out", "cert.pem"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)
    combined_file.write_text((folder / "key.pem").read_text() + (folder / "cert.pem").read_text())
    return combined_file
