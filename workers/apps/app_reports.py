"""Reports from the workers of other apps, as Celery calls on the queue `punctual`.

An app that is connected with `punctual.celery` reports everything with one call, `report`. The workers of other apps
only report results, with Celery's callbacks.
"""

import logging
import math
import shlex
import time
from collections.abc import Iterable
from datetime import datetime, timedelta
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple
from uuid import UUID

from celery import Task
from sqlalchemy.orm import Session

from app import db, errors, messages, settings, shards
from app.broker.apps import run_signatures
from app.broker.celery_app import celery_app
from app.enums import Reason
from app.messages import RunReference
from app.monitoring import offers
from app.runs import attempts, expiry, output
from app.runs.apps import app_claims, resends
from app.runs.attempts import Verdict, external
from app.shards import sessions
from app.tasks.fields import queues
from punctual.celery.shared import canvas, claims
from punctual.celery.shared.reports import REPORT
from workers.apps import app_queues, remote_api, shard_calls
from workers.attempt import outcomes
from workers.node import announcements

Fields = dict[str, Any]
Verdicts = dict[RunReference, Verdict]

REASONS = {
    "SoftTimeLimitExceeded": Reason.TIMEOUT,
    "TimeLimitExceeded": Reason.TIMEOUT,
    "WorkerLostError": Reason.LOST,
    "ReceiverBusy": Reason.BUSY,
}
"""The reasons for types of errors, if a report names none."""

MAX_TRANSFER = 5.0
"""Seconds that a report usually takes at most. A slower one has waited while Punctual was unavailable."""

TOO_SLOW = 4.5
"""Seconds after which a transaction has failed because of its time limit. Connections and locks fail after 3 s."""

log = logging.getLogger(__name__)


class _RunReport(NamedTuple):
    """A report about one run, with a valid signature."""

    reference: RunReference
    fields: Fields
    age: float
    """Seconds since the reported event."""


@celery_app.task(name=messages.RECORD_SUCCESS, base=remote_api.Call, bind=True, ignore_result=True)  # type: ignore[untyped-decorator]
def record_success(self: Task, result: Any, *, reference: Any) -> None:
    """Record the success of a run that another app's worker executed. Called by Celery's `link`."""
    if run := run_signatures.verify(reference):
        result_json = None if result is None else outcomes.encode_result(result)
        with sessions.transaction(shards.of_task(run.task)) as session:
            if not external.succeed(session, run, result_json, self.request.origin):
                _log_ignored(run)


@celery_app.task(name=messages.RECORD_FAILURE, base=remote_api.Call, bind=True, ignore_result=True)  # type: ignore[untyped-decorator]
def record_failure(self: Task, _message_id: str, *, reference: Any) -> None:
    """Record the failure of a run that another app's worker executed. Called by Celery's `link_error`."""
    if run := run_signatures.verify(reference):
        with sessions.transaction(shards.of_task(run.task)) as session:
            if external.fail(session, run, self.request.origin) is None:
                _log_ignored(run)


@celery_app.task(name=REPORT, base=remote_api.Call, bind=True)  # type: ignore[untyped-decorator]
def report(self: Task, *, reports: list[Fields], worker: str, sent_at: str | None, shard: int | None = None) -> Fields:
    """Record what a connected app reports. Return the runs that it must stop, a warning for its log, and the time.

    `sent_at` is the time of sending according to the previous answer, so that it does not depend on the app's clock.
    `shard` is set if another worker has forwarded these reports, because their shard was unavailable.
    """
    record = partial(_record_in_parts, worker=worker, sent_at=sent_at)
    if shard is not None:
        with shards.on(shard):
            return record(reports)

    def forward(unavailable: int, rest: list[Fields]) -> None:
        kwargs = {"reports": rest, "worker": worker, "sent_at": sent_at, "shard": unavailable}
        shard_calls.forward(unavailable, REPORT, {"id": self.request.id, "args": [], "ignore_result": True}, kwargs)

    return shard_calls.report_to_each(reports, record, forward)


def _record_in_parts(reports: list[Fields], worker: str, sent_at: str | None) -> Fields:
    """Record reports together, or in halves if that takes too long. A repetition would be just as slow."""
    began = time.monotonic()
    try:
        return _record_all(reports, worker, sent_at)
    except errors.Unavailable:
        # the report about a run must wait for PostgreSQL, because the app does not repeat it
        if time.monotonic() - began < TOO_SLOW or (len(reports) == 1 and "run" in reports[0]):
            raise
    halves = _halves(reports)
    consequence = "dividing them" if halves else "waiting for the next"
    log.warning("recording %d reports of %s took too long, %s", len(reports), worker, consequence)
    answer = shard_calls.merge([_record_in_parts(half, worker, sent_at) for half in halves])
    return answer and answer | {"warning": None}  # a half of the targets may lack all that Punctual knows


def _halves(reports: list[Fields]) -> list[list[Fields]]:
    if middle := len(reports) // 2:
        return [reports[:middle], reports[middle:]]
    targets = reports[0].get("targets", ())
    if middle := len(targets) // 2:
        return [[reports[0] | {"targets": half}] for half in (targets[:middle], targets[middle:])]
    return []


def _record_all(reports: list[Fields], worker: str, sent_at: str | None) -> Fields:
    verdicts: Verdicts = {}
    warning = None
    cancelled: list[str] = []
    run_signatures.load_key()  # otherwise the transaction would wait for a second connection
    with db.transaction() as session:
        attempts.lock_reported(session, _mentioned_runs(reports))
        now = db.now(session)
        app_sent_at = datetime.fromisoformat(sent_at) if sent_at else None
        delay = (now - app_sent_at).total_seconds() if app_sent_at else 0.0
        for group, alike in groupby(reports, key=_group_of):
            if group == "targets":
                for report_ in alike:
                    warning = _store_targets(session, report_["targets"], report_.get("consumes", []))
            elif group == "held":
                for report_ in alike:
                    verdicts |= _record_held_runs(session, report_)
                    cancelled = _cancelled_runs(session, report_)
            else:
                run_reports = _verified(alike, delay)
                if group == "succeeded":
                    run_reports = _record_claimed_successes(session, run_reports)
                for reference, report_, age in run_reports:
                    verdicts |= _record(session, reference, report_, worker, age)
        verdicts |= _spare_calls(session, verdicts)
    for report_ in reports:
        if report_["kind"] == "held":
            app_queues.check(worker, report_, app_sent_at)
    return _orders(verdicts) | {"claims": True, "drop": cancelled, "warning": warning, "at": now.isoformat()}


def _mentioned_runs(reports: Iterable[Fields]) -> set[RunReference]:
    """Return the runs that these reports may change. Their signatures are checked later."""
    raw = []
    for each in reports:
        if each["kind"] == "held":
            raw += [*each["runs"], *each["dropped"]]
        elif each["kind"] not in {"targets", "output"}:
            raw.append(each["run"])
    return {reference for each in raw if (reference := RunReference.read(each))}


def _spare_calls(session: Session, verdicts: Verdicts) -> Verdicts:
    """Let deferred calls finish whose worker was only silent, unless another attempt follows."""
    lost = [reference for reference, verdict in verdicts.items() if verdict == Verdict.LOST]
    return {reference: Verdict.KEEP for reference in lost if external.is_given_up_call(session, reference)}


def _orders(verdicts: Verdicts) -> Fields:
    """Return the attempts that an app must stop. The client of 0.9.0 fails without `cancel`."""
    stop = {reference: verdict for reference, verdict in verdicts.items() if verdict != Verdict.KEEP}
    kept_runs = {reference.run for reference in verdicts.keys() - stop.keys()}
    return {
        "stop": [[str(reference.run), reference.attempt, str(verdict)] for reference, verdict in stop.items()],
        "cancel": [str(reference.run) for reference in stop if reference.run not in kept_runs],
    }


def _cancelled_runs(session: Session, report: Fields) -> list[str]:
    """Return the attempts that a worker must drop when it receives them, unless its last answer has named them."""
    since = datetime.fromisoformat(report["since"]) if report.get("since") else None
    queues = [settings.app_queue(name) for name in report.get("consumes", ())]
    return external.cancelled_in_queue(session, queues, since)


def _record_held_runs(session: Session, report: Fields) -> Verdicts:
    """Record which runs a connected app holds."""
    held_runs, dropped_runs = (
        [run for raw in report[name] if (run := run_signatures.verify(raw))] for name in ("runs", "dropped")
    )
    external.drop(session, dropped_runs)
    return attempts.renew_reported(session, held_runs, external.lease())


def _group_of(report: Fields) -> str:
    """Return the kind of a report. Output counts as success, because it precedes the success of each run."""
    return "succeeded" if report["kind"] == "output" else str(report["kind"])


def _verified(reports: Iterable[Fields], delay: float) -> list[_RunReport]:
    """Return the reports with a valid signature. `delay` is the time that their message took."""
    waited = delay if delay > MAX_TRANSFER else 0.0
    return [
        _RunReport(reference, report, report["age"] + waited)
        for report in reports
        if (reference := run_signatures.verify(report["run"]))
    ]


def _record_claimed_successes(session: Session, reports: list[_RunReport]) -> list[_RunReport]:
    """Record the successes together whose claims have recorded their starts. Return the other reports."""
    by_claim = {}
    for report in reports:
        if report.fields["kind"] == "succeeded" and (claim_id := _claim_id(report.fields)):
            by_claim[claim_id] = report
    if not by_claim:
        return reports
    held = app_claims.lock_held(session, {report.reference: claim_id for claim_id, report in by_claim.items()})
    attempts.finish_in(session, [_ending(by_claim[claim_id].reference, by_claim[claim_id].fields) for claim_id in held])
    late = [by_claim[claim_id] for claim_id in held if by_claim[claim_id].age > MAX_TRANSFER]
    attempts.correct_ends(session, {report.reference: timedelta(seconds=report.age) for report in late})
    return [each for each in reports if each.fields["kind"] == "output" or _claim_id(each.fields) not in held]


def _record(session: Session, reference: RunReference, report: Fields, worker: str, age: float) -> Verdicts:
    """Record a report about one run, from `age` seconds ago."""
    kind = report["kind"]
    if kind == "waiting":
        lease = external.MAX_BACKLOG + timedelta(seconds=report["seconds"])
        # The claim of the next message races with this report. If it was first, nothing waits in a queue.
        if (claim_id := _claim_id(report)) and app_claims.is_superseded(session, reference, claim_id):
            lease = external.lease()
        verdicts = attempts.renew_reported(session, [reference], lease)
        if claim_id:
            app_claims.end_claim(session, reference, claim_id)
        return verdicts
    if kind == "started":
        # other members may still wait in a queue when this one has ended
        lease = external.MAX_BACKLOG if canvas.LAST in report["run"] else external.lease()
        is_claimed = attempts.claim_reported(session, reference, worker, age, lease, _claim_id(report))
        return {reference: Verdict.KEEP if is_claimed else Verdict.LOST}
    if kind == "output":
        _store_output(session, reference, report["parts"])
    elif _is_from_celery(report, "TaskExpired") and expiry.end_dropped(session, reference):
        log.info("a message of run %s has expired in the queue of its app", reference.run)
    elif report.get("is_dropped") and external.has_started(session, reference):
        log.info("an app has dropped a copy of run %s", reference.run)
    else:
        if _is_from_celery(report, "TaskRevoked"):
            external.revoke(session, reference)
        _record_end(session, _ending(reference, report), report, worker, age)
    return {}


def _record_end(
    session: Session, ending: attempts.Success | attempts.Failure, report: Fields, worker: str, age: float
) -> None:
    reference, claim_id = ending.reference, _claim_id(report)
    started_ago = age + report["duration"] if "duration" in report else None
    if external.finish(session, ending, worker, started_ago, claim_id):
        if age > MAX_TRANSFER:
            attempts.correct_ends(session, {reference: timedelta(seconds=age)})
    elif claim_id and app_claims.record_repetition(session, ending, claim_id, worker, started_ago or 0.0):
        log.warning("run %s has executed twice, because a claim got no answer in time", reference.run)
    else:
        _log_ignored(reference)


def _claim_id(report: Fields) -> UUID | None:
    return UUID(report["run"][claims.CLAIM]) if claims.is_exclusive(report["run"]) else None


def _is_from_celery(report: Fields, error_type: str) -> bool:
    """Return whether Celery has ended a message for this reason. The error of an executed task has a duration."""
    return report["kind"] == "failed" and "duration" not in report and report["error"].get("type") == error_type


def _ending(reference: RunReference, report: Fields) -> attempts.Success | attempts.Failure:
    if report["kind"] == "succeeded":
        result = outcomes.success(report["result"]).result
        return attempts.Success(reference, result=result, is_skip=bool(report.get("is_skip")))
    error = outcomes.clean_error(report["error"])
    reason = Reason.BUSY if report.get("is_busy") else REASONS.get(error["type"], Reason.ERROR)
    if report.get("has_timed_out"):  # the task may have caught that exception, and raised another one
        reason = Reason.TIMEOUT
    retry_after = math.inf if report.get("is_final") else report.get("after")
    return attempts.Failure(reference=reference, reason=reason, error=error, retry_after=retry_after)


def _store_output(session: Session, reference: RunReference, parts: list[list[Any]]) -> None:
    output_parts = [
        output.Part(reference, number, start, output.mask(number, content)) for number, start, content in parts
    ]
    for part in output_parts:
        list(output.split_by_mark(part.content))  # raises ValueError here, and not when somebody reads it
    output.store(session, output_parts)


def _store_targets(session: Session, targets: list[Fields], consumed: list[str]) -> str | None:
    """Store the signatures and routes of another app's targets. Return a warning if the settings do not fit them."""
    rows, routes, refused = [], {}, []
    announced = queues.note_announced(session, targets, consumed)
    for target in targets:
        name, route = target["name"], target.get("queue")
        if not (allowed := settings.load().allowed_queues(name)):
            continue
        if route and settings.app_queue(route) in allowed:
            routes[name] = settings.app_queue(route)
        elif route and settings.app_queue(route) not in announced:  # a new queue applies from the next announcement
            refused.append(f"{name}@{route}")
        rows.append(
            {field: target[field] for field in ("name", "signature", "parameters", "documentation")}
            | {"queue": routes.get(name, allowed[0]), "is_async": False}
            | {"is_batchable": bool(target.get("batchable", True))}
            | {"own_time_limit": announcements.own_time_limit(target.get("time_limit"))}
        )
    queues.follow_routes(session, db.now(session), routes)
    announcements.store_targets(session, rows)
    _store_offer(session, rows, consumed)
    if announced:  # each time, because a beat may be firing a run while its task moves
        resends.replace_misrouted(session, announced)
    if refused:
        return f"Punctual uses other queues than this app. Add {','.join(refused)} to PUNCTUAL_EXTERNAL_TARGETS."
    if rows or not targets:
        return None
    pattern = f"{targets[0]['name'].rpartition('.')[0]}.*@QUEUE"
    assignment = f"PUNCTUAL_EXTERNAL_TARGETS={pattern}"
    hint = settings.config_hint(shlex.quote(assignment))
    return f"Punctual does not know the tasks of this app. Set {assignment} for its processes. {hint}"


def _store_offer(session: Session, rows: list[Fields], consumed: list[str]) -> None:
    served = settings.load().external_queues.intersection(map(settings.app_queue, consumed))
    if served:
        offer = offers.Offer(targets=offers.describe_targets(rows), is_complete=False)
        offers.store(session, outcomes.clean_value(offer.to_json()), sorted(served))


def _log_ignored(reference: RunReference) -> None:
    log.warning(
        "ignoring a report about run %s: attempt %d has ended or was superseded", reference.run, reference.attempt
    )
