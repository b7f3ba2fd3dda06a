"""A thread of a worker's main process that answers the claims of connected apps, and sweeps their queues."""

import contextlib
import json
import logging
import threading
from functools import partial
from typing import Any
from uuid import UUID

from kombu import Connection, Exchange, Producer, Queue

from app import db, messages, settings
from app.broker import celery_app, connections
from app.broker.apps import deferred_inbox, run_signatures
from app.runs.apps import app_claims, resends
from app.runs.apps.app_claims import AppClaim
from app.shards import availability
from app.tasks.actions import deferred
from app.telemetry import outages
from punctual.celery.shared import canvas, claims
from punctual.celery.shared.claims import Answer
from punctual.celery.shared.sending import Step
from workers.apps import app_changes, app_inquiries, app_sending, shard_calls

Fields = dict[str, Any]

QUEUE = Queue(claims.QUEUE, Exchange(messages.CALLS_QUEUE, type="direct"), routing_key=claims.QUEUE)

PREFETCH = 10
POLL_INTERVAL = 0.5
RETRY_INTERVAL = 1.0

log = logging.getLogger(__name__)


class AppClaims(threading.Thread):
    """Needs no pool process, so that long functions delay no start in an app."""

    def __init__(self) -> None:
        super().__init__(name="app-claims", daemon=True)
        self.stopping = threading.Event()
        self.outage = outages.Outage(log)
        self.sweep_outage = outages.Outage(log)
        self.in_shards = shard_calls.Claims(answer)

    def run(self) -> None:
        db.reserve_connection()  # in a burst, the pool processes keep the others busy
        while settings.load().external_queues and not self.stopping.is_set():
            try:
                if messages.CALLS_QUEUE in celery_app.celery_app.amqp.queues.consume_from:
                    self._consume()
            except Exception as exc:  # noqa: BLE001 - each transport raises other errors
                self.outage.begin("cannot answer the claims of apps, retrying: %r", exc)
            self.stopping.wait(RETRY_INTERVAL)

    def _consume(self) -> None:
        with deferred_inbox.connect(confirms=False) as connection:
            producer = Producer(connection.default_channel, serializer="json")
            # Redis would need three more commands for each message, and apps repeat their claims
            options = {"no_ack": not celery_app.is_amqp(), "prefetch_count": PREFETCH}
            connection.Consumer([QUEUE], on_message=partial(self._receive, producer), **options).consume()
            self.outage.end("answering the claims of apps again")
            self._wait(connection)

    def _wait(self, connection: Connection) -> None:
        while not self.stopping.is_set():
            connection.heartbeat_check()
            with contextlib.suppress(TimeoutError):
                connection.drain_events(timeout=POLL_INTERVAL)

    def _receive(self, producer: Producer, message: Any) -> None:
        try:
            content = json.loads(message.body)
            # Keep the order during an outage: a start without an answer must be recorded before a copy is claimed.
            answers = db.retry_while_unavailable(partial(self.in_shards.answer, content["entries"], content["worker"]))
            reply: Fields = {"answers": answers}
            if inquiry := content.get("inquiry"):
                reply["inquiry"] = db.retry_while_unavailable(partial(app_inquiries.answer, inquiry, content["worker"]))
            reply_to, queues = message.properties["reply_to"], content["sweep"]
        except Exception:
            log.exception("dropping a message with claims, so its app gets no answer")
        else:
            producer.publish(reply, routing_key=reply_to, delivery_mode=1)
            with self.sweep_outage.log_errors("the sweep for an app"):
                availability.attempt_each(lambda _shard: sweep(queues))
        if celery_app.is_amqp():
            message.ack()


def answer(entries: list[Fields], worker: str) -> dict[str, Fields]:
    """Record the claims, unanswered starts and dropped messages of an app's worker. Return the answers by claim."""
    wanted, answers = [], {}
    for entry in entries:
        if entry["kind"] in set(Step):
            answers[entry["id"]] = app_sending.answer(entry)
            continue
        if not (reference := run_signatures.verify(entry["run"])):
            # a reference that another installation has signed belongs to none of our runs
            answers[entry["id"]] = {"answer": Answer.TAKEN}
            continue
        claim = AppClaim(
            id=UUID(entry["id"]),
            reference=reference,
            target=entry.get("target"),
            continues=bool(entry["continues"]),
            is_member=canvas.LAST in entry["run"],
            has_started=entry["kind"] == "started",
        )
        if entry["kind"] == "returned":
            is_outdated = bool(entry.get("is_outdated"))
            db.run_in_transaction(partial(app_claims.take_back, claim=claim, is_outdated=is_outdated))
        else:
            wanted.append((claim, entry))
    if task_ids := {claim.reference.task for claim, entry in wanted if entry.get("may_repeat")}:
        db.run_in_transaction(partial(deferred.allow_repeats, task_ids=task_ids))
    decided = app_claims.decide([claim for claim, _ in wanted], worker)
    for claim, entry in wanted:
        if decided.get(claim.id) == Answer.OUTDATED:
            answers[entry["id"]] = _answer_outdated(claim, entry, worker)
        elif claim.id in decided:
            answers[entry["id"]] = {"answer": decided[claim.id]}
    return answers


def _answer_outdated(claim: AppClaim, entry: Fields, worker: str) -> Fields:
    """Grant a claim together with the present arguments, unless its run needs a new message."""
    if not (changes := app_changes.read(claim.reference, entry)):
        return {"answer": Answer.OUTDATED}
    # Any version will do: a change between the reading and the grant is like one just after the start.
    claim = claim._replace(is_updated=True)
    return {"answer": app_claims.decide([claim], worker).get(claim.id, Answer.OUTDATED), "changes": changes}


def sweep(names: list[str]) -> None:
    """Send the overdue runs of these queues again, for a worker that has room."""
    if not (queues := settings.load().external_queues.intersection(map(settings.app_queue, names))):
        return
    with db.statement() as session:
        overdue = resends.find_sweepable(session, queues)
    for queue in overdue:
        # A `rate_limit` leaves a worker room beside a backlog, and a copy would only wait behind that.
        if not connections.depth(queue) and (resent := db.run_in_transaction(partial(resends.sweep, queue=queue))):
            log.info("queue %s has %d unclaimed runs, sending them again", queue, len(resent))
