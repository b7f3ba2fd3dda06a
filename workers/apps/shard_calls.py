"""Passes the calls, reports and claims of other apps to their shards.

Apps know one queue for each of these. An unavailable shard must not hold up the others, so its part waits elsewhere:
a call or report in that shard's own queue, and a notice about a claim in memory. If no shard answers, the
caller gets Unavailable and keeps the whole message.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from app import errors, shards
from app.broker import celery_app
from app.broker.apps import deferred_inbox
from app.messages import CALLS_QUEUE, RunReference
from app.shards import availability
from punctual.celery.shared.sending import Step

Fields = dict[str, Any]

FORWARDED_HEADER = "punctual_forwarded"

QUESTIONS = frozenset({"claim", Step.CLAIM})
"""The kinds of entries that an app repeats until it has an answer. All others are notices."""

MAX_NOTICES = 10_000
"""Notices to keep for an unavailable shard. The reports of an app repeat the facts of older ones."""


def forward(shard: int, name: str, request: Any, kwargs: Fields) -> None:
    """Send a received call to the queue of a shard, whose workers wait for its database. May raise Unavailable."""
    options = {option: request.get(option) for option in ("reply_to", "origin", "callbacks", "errbacks", "chain")}
    message = celery_app.celery_app.amqp.as_task_v2(
        request["id"], name, request["args"], kwargs, ignore_result=bool(request.get("ignore_result")), **options
    )
    headers = message.headers | {FORWARDED_HEADER: True, celery_app.OWN_CALL_HEADER: True}
    try:
        with shards.on(shard), deferred_inbox.connect() as connection:
            queue = celery_app.queue(CALLS_QUEUE)
            producer = connection.Producer(serializer="json", routing_key=queue.name)
            producer.publish(message.body, headers=headers, declare=[queue], **message.properties)
    except Exception as exc:  # each transport raises other errors
        raise errors.Unavailable("The broker is unavailable.") from exc


def report_to_each(reports: Sequence[Fields], record: Callable[[list[Fields]], Fields], forward_rest: Any) -> Fields:
    """Record the reports in their shards, and return one answer.

    `forward_rest` gets the number of an unavailable shard, and its reports about runs. Apps repeat all others.
    """
    parts = [[part for report in reports if (part := _part_of(report, shard))] for shard in range(shards.count())]
    answers = availability.attempt_each(lambda shard: record(parts[shard]) if parts[shard] else {})
    for shard, own in enumerate(parts):
        if shard not in answers and (of_runs := [report for report in own if "run" in report]):
            forward_rest(shard, of_runs)
    return merge(list(answers.values()))


def merge(answers: Sequence[Fields]) -> Fields:
    """Return one answer for reports that were recorded in parts."""
    answers = [answer for answer in answers if answer]
    if not answers:
        return {}
    merged = {name: [each for answer in answers for each in answer[name]] for name in ("stop", "cancel", "drop")}
    return answers[0] | merged


def _part_of(report: Fields, shard: int) -> Fields | None:
    if report["kind"] == "targets":
        return report
    if report["kind"] == "held":
        return report | {name: [run for run in report[name] if _of_run(run) == shard] for name in ("runs", "dropped")}
    return report if _of_run(report["run"]) == shard else None


def _of_run(raw: object) -> int:
    reference = RunReference.read(raw)
    return shards.of_task(reference.task) if reference else shards.FIRST  # that shard logs the invalid one


class Claims:
    """Answers each entry of a message with claims in the shard of its run."""

    def __init__(self, answer: Callable[[list[Fields], str], dict[str, Fields]]) -> None:
        self.answer_in_shard = answer
        self.notices: dict[int, deque[tuple[Fields, str]]] = defaultdict(partial(deque, maxlen=MAX_NOTICES))
        """For each shard, the notices that it has missed, with their workers."""

    def answer(self, entries: Iterable[Fields], worker: str) -> dict[str, Fields]:
        by_shard = defaultdict(list)
        for entry in entries:
            by_shard[_of_run(entry.get("run"))].append(entry)
        answered = availability.attempt_each(lambda shard: self._answer(shard, by_shard[shard], worker))
        answers: dict[str, Fields] = {}
        for shard in range(shards.count()):
            if shard in answered:
                answers |= answered[shard]
            else:
                notices = [entry for entry in by_shard[shard] if entry["kind"] not in QUESTIONS]
                self.notices[shard].extend((notice, worker) for notice in notices)
        return answers

    def _answer(self, shard: int, entries: list[Fields], worker: str) -> dict[str, Fields]:
        # a start without an answer must be recorded before a copy of its message is claimed
        missed = self.notices[shard]
        while missed:
            notice, its_worker = missed[0]
            with suppress(LookupError, TypeError, ValueError):  # an invalid one must not stay first
                self.answer_in_shard([notice], its_worker)
            missed.popleft()
        return self.answer_in_shard(entries, worker) if entries else {}
