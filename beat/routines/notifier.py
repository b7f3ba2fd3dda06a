"""Sends notifications that no worker has claimed in time, so that people are notified even if all workers are down.

The beat claims the notification's run as a worker does, so only one process sends it. If the beat dies while it sends,
the lease of the run expires and it is retried like any other run.
"""

import contextlib
import json
import logging
import math
import queue
import threading
import time
from functools import partial
from uuid import uuid4

from app import db, errors, messages, secrets
from app.enums import Reason
from app.messages import Message
from app.notifications import delivery_runs
from app.process.routine import Routine
from app.runs import attempts
from app.telemetry import outages
from beat import status

POLL_INTERVAL = 5.0
"""Seconds between two queries for unclaimed notifications."""

BUSY_INTERVAL = 1.0
"""Seconds between these queries while notifications are being sent."""

SENDING_INTERVAL = 0.1
"""Seconds until the next query after a notification was started, because further notifications may wait."""

MAX_SENDING = 4
"""Maximum number of notifications of one target to send at once. Each one to a channel needs a process."""

log = logging.getLogger(__name__)

Ending = attempts.Success | attempts.Failure


class Notifier(Routine):
    """Sends unclaimed notifications, in a thread for each receiver, so that a receiver that hangs delays no other."""

    def __init__(self) -> None:
        super().__init__("notifier", POLL_INTERVAL, self.step, log, pauses_first=True)
        self.senders: dict[str, threading.Thread] = {}
        """The thread of each busy receiver. It is named after its target."""
        self.has_started = False
        """Whether the last step has started a notification."""
        self.newest_first = False
        """Alternates, so that a new alert does not wait for a whole backlog."""

    def next_pause(self) -> float:
        if self.has_started:
            return SENDING_INTERVAL
        return BUSY_INTERVAL if self.senders else self.interval

    def step(self) -> list[threading.Thread]:
        """Start to send one notification to each receiver that is not busy. Return the new threads."""
        self.senders = {receiver: thread for receiver, thread in self.senders.items() if thread.is_alive()}
        self.has_started = False
        with db.lookups() as session:
            unclaimed = delivery_runs.unclaimed(session, MAX_SENDING, newest_first=self.newest_first)
        started = []
        for receiver, message in unclaimed.items():
            sending = sum(thread.name == message.target for thread in self.senders.values())
            if receiver not in self.senders and sending < MAX_SENDING:
                thread = threading.Thread(target=_claim_and_send, args=[message], name=message.target, daemon=True)
                thread.start()
                self.senders[receiver] = thread
                started.append(thread)
        if started:
            self.has_started = True
            self.newest_first = not self.newest_first
        return started


def _claim_and_send(message: Message) -> None:
    with outages.Outage(log).log_errors("notifier"):
        claim = partial(attempts.claim, [message.key], status.NAME, uuid4())
        if db.retry_while_unavailable(claim, message.timeout).runs:
            log.warning("no worker claimed the notification of run %s, this beat sends it", message.reference.run)
            # repeated, because a notification that was sent would otherwise count as lost and be sent again
            db.retry_while_unavailable(partial(attempts.finish, [_send(message)]))


def _send(message: Message) -> Ending:
    """Send a notification in another thread, and renew its lease meanwhile.

    A thread cannot be interrupted. So a lost attempt is awaited too, because its success may still count.
    """
    reference = message.reference
    endings: queue.SimpleQueue[Ending] = queue.SimpleQueue()
    threading.Thread(target=lambda: endings.put(_deliver(message)), name="sending", daemon=True).start()
    deadline = time.monotonic() + message.timeout.total_seconds()
    while time.monotonic() < deadline:
        with contextlib.suppress(queue.Empty):
            return endings.get(timeout=attempts.RENEW_INTERVAL)
        with contextlib.suppress(errors.Unavailable):
            if attempts.renew(status.NAME, [reference])[reference] == attempts.Verdict.CANCEL:
                return _failure(message, InterruptedError("It was cancelled while it ran."))
    return _failure(message, TimeoutError("The notification was not delivered within its timeout."))


def _deliver(message: Message) -> Ending:
    from app.notifications.transports import channel, mail, webhook  # noqa: PLC0415 - rarely needed, and saves 4 MB

    try:
        if message.target == messages.EMAIL:
            result = mail.send(**message.kwargs)
        elif message.target == messages.CHANNEL:
            result = channel.send(**message.kwargs)
        else:
            result = webhook.send(str(message.reference.run), **message.kwargs)
    except Exception as exc:  # noqa: BLE001 - recorded as the outcome of the run
        return _failure(message, exc)
    return attempts.Success(message.reference, result=json.dumps(result))


def _failure(message: Message, exc: Exception) -> attempts.Failure:
    reference = message.reference
    log.warning("notification of run %s failed: attempt %d: %s", reference.run, reference.attempt, exc)
    return attempts.Failure(
        reference=reference,
        reason=Reason.ERROR,
        error={"type": type(exc).__name__, "message": secrets.mask(str(exc)), "traceback": None},
        retry_after=math.inf if isinstance(exc, errors.Undeliverable) else getattr(exc, "after", None),
    )
