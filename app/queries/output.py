"""The output and the progress of runs."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from operator import itemgetter
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import sqlalchemy
from sqlalchemy import select
from sqlalchemy.orm import Session

from app import db, models, redaction, secrets, shards
from app.access import actors, audit_log
from app.arguments import placeholders
from app.db import run_conditions
from app.enums import RunState
from app.messages import SYSTEM_PREFIX, UPSTREAM_WAIT
from app.models import Attempt, Duration, Run, Task
from app.runs import failed_calls, long_output
from app.runs.output import PADDING, split_by_mark
from punctual import Cause, CurrentRun
from punctual.execution.output import MAX_WHOLE, NOTE, PROGRESS, REMARK

OMITTED = "omitted"
"""The stream of the line that replaces the middle of a long output."""

REQUEST = "request"
"""The stream of the line that describes the call of `http.request`."""


@dataclass(kw_only=True)
class Line:
    """A line of output."""

    at: datetime | None
    stream: str
    """`stdout`, `stderr`, the level of a log entry such as `warning`, OMITTED, REQUEST or REMARK."""
    text: str


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The progress that a target has reported."""

    fraction: float
    text: str
    at: datetime
    remaining: float | None
    """Estimated seconds until the run ends, from earlier runs of its task. None if it has ended, or is unknown."""


class Piece(NamedTuple):
    """Text of one stream that was written at once. It may have several lines, or end within a line."""

    start: int
    """Position of its first byte in the whole output."""
    at: datetime | None
    stream: str
    text: str
    is_remark: bool = False
    """Whether it is from Punctual, and no part of the plain text."""
    missing: int = 0
    """The bytes that it replaces."""


@dataclass(frozen=True, kw_only=True)
class Output:
    """The output of an attempt."""

    pieces: Sequence[Piece]
    progress: Progress | None = None
    started_at: datetime | None = None

    @property
    def lines(self) -> list[Line]:
        all_lines: list[Line] = []
        unfinished: dict[str, Line] = {}
        for piece in self.pieces:
            if piece.missing:  # the text after a gap continues another line
                unfinished.clear()
            for text in piece.text.splitlines(keepends=True):
                line = unfinished.pop(piece.stream, None)
                if line is None:
                    line = Line(at=piece.at, stream=piece.stream, text="")
                    all_lines.append(line)
                line.text += text.rstrip("\n")
                if not text.endswith("\n"):
                    unfinished[piece.stream] = line
        return all_lines

    @property
    def is_cut(self) -> bool:
        return any(piece.stream == OMITTED for piece in self.pieces)

    @property
    def remarks(self) -> str:
        return "".join(piece.text for piece in self.pieces if piece.is_remark)

    def text(self, after: int = 0, middle: Iterable[tuple[int, bytes]] | None = None) -> tuple[str, int]:
        """Return the plain text after this number of bytes, and the number of bytes up to its end.

        `middle` has the stored stretches that fill the gaps of the excerpt, each with its start.
        """
        stretches = [
            (piece.start, piece.text.encode()) for piece in self.pieces if not piece.is_remark and not piece.missing
        ]
        ends = [(piece.start + piece.missing, b"") for piece in self.pieces if piece.missing]
        texts, end = [], after
        for start, data in sorted([*stretches, *ends, *(middle or ())], key=itemgetter(0)):
            if start > end:
                reason = "over the limit of 10 MB" if end >= MAX_WHOLE else "not stored"
                texts.append(_describe_gap(start - end, None if middle is None else reason))
            texts.append(data[max(end - start, 0) :].decode(errors="ignore"))
            end = max(end, start + len(data))
        return "".join(texts), end


def whole_text(session: Session, run: Run, attempt: int, after: int = 0) -> tuple[str, int]:
    """Return `Output.text` of an attempt, with the stored middle of a long output."""
    excerpt = output(session, run, attempt)  # first, because a part is in the middle before it leaves the excerpt
    has_gap = any(piece.start + piece.missing > after for piece in excerpt.pieces if piece.missing)
    return excerpt.text(after, long_output.read(session, run.id, attempt, excerpt.started_at, after) if has_gap else ())


def _describe_gap(size: int, reason: str | None = None) -> str:
    """Return the line for a gap. With a reason, `punctual.execution.output.GAP` matches it."""
    return f"\n… {size} bytes left out{f': {reason}' if reason else ''} …\n"


def output(session: Session, run: Run, attempt: int | None = None) -> Output:
    """Return the output of an attempt, or of the latest one."""
    attempt_number, started_at = attempt or run.attempt, run.attempt_started_at
    is_past = attempt_number != run.attempt
    if is_past:
        past = select(Attempt.started_at).where(Attempt.run_id == run.id, Attempt.scheduled_for == run.scheduled_for)
        started_at = session.scalar(past.where(Attempt.attempt == attempt_number))
    rows = session.scalars(
        select(models.Output)
        .where(models.Output.run_id == run.id, models.Output.scheduled_for == run.scheduled_for)
        .where(models.Output.attempt == attempt_number)
        .order_by(models.Output.start, models.Output.part)
        .execution_options(populate_existing=True)
    ).all()
    progress = None
    for row in rows:
        if row.part == PROGRESS and started_at is not None:
            [(seconds, _, progress_text)] = split_by_mark(row.content)
            fraction, _, text = progress_text.partition(" ")
            at = started_at + timedelta(seconds=seconds)
            remaining = None if is_past else _remaining(session, run, float(fraction))
            progress = Progress(fraction=float(fraction), text=text, at=at, remaining=remaining)
    pieces = list(_pieces([row for row in rows if row.part < PROGRESS], started_at))
    plain = [piece for piece in pieces if not piece.is_remark]
    has_only_warnings = all(piece.stream == "warning" for piece in plain)
    if has_only_warnings and run.target == "http.request" and not is_past and run.finished_at is not None:
        pieces.append(_request(session, run, start=sum(len(piece.text.encode()) for piece in plain)))
    if is_past or run.state != RunState.RUNNING:  # they follow the remark on the sent calls
        failures = [failed_calls.describe(row.content) for row in rows if row.part == failed_calls.PART]
        pieces += [Piece(0, None, "error", text, is_remark=True) for text in failures]
    return Output(pieces=pieces, progress=progress, started_at=started_at)


def read_stored(session: Session, attempts: Sequence[tuple[UUID, datetime, int]]) -> list[Output]:
    """Return the stored output of attempts, by run, slot and number.

    The line about an `http.request` is missing, because it may show values that only some keys may read.
    """
    parts: dict[tuple[UUID, datetime, int], list[Any]] = {attempt: [] for attempt in attempts}
    if attempts:
        run_ids, slots, numbers = zip(*attempts, strict=True)
        for row in db.execute(session, _STORED, db.table_values("wanted", id=run_ids, slot=slots, attempt=numbers)):
            parts[row.run_id, row.scheduled_for, row.attempt].append(row)
    return [Output(pieces=list(_pieces(parts[attempt], None))) for attempt in attempts]


def _pieces(rows: Sequence[models.Output], started_at: datetime | None) -> Iterator[Piece]:
    end = 0
    hidden = 0  # the stored positions include padding
    for row in rows:
        start = row.start - hidden
        if start > end:
            yield Piece(end, None, OMITTED, _describe_gap(start - end), missing=start - end)
            end = start
        for seconds, stream, content in split_by_mark(row.content):
            if stream == PADDING:
                hidden += len(content)
                continue
            at = started_at and started_at + timedelta(seconds=seconds)
            yield Piece(end, at, "warning" if stream == NOTE else stream, content, is_remark=stream == REMARK)
            if stream != REMARK:
                end += len(content.encode())


def _request(session: Session, run: Run, start: int) -> Piece:
    """Describe a call of `http.request` in one line. It is not stored, because the run and its task contain it."""
    started_at, finished_at = run.attempt_started_at, run.finished_at
    duration = f" in {(finished_at - started_at).total_seconds():.3f} s" if started_at and finished_at else ""
    result = run.result if isinstance(run.result, dict) else {}
    outcome = run.reason or run.state
    if "status" in result:
        size = result["headers"].get("content-length") or len(result["body"].encode())
        outcome = f"{result['status']}, {size} bytes"
    elif response := (run.error or {}).get("response"):
        outcome = response["status"]
    return Piece(start, finished_at, REQUEST, f"{_call(session, run)}{outcome}{duration}\n")


def arguments(session: Session, run: Run, task: Task) -> tuple[Any, Any]:
    """Return the `args` and `kwargs` of a run: its own, or the task's at the time when the run was sent.

    A run that has not ended may be sent again, with the present arguments of its task.
    """
    args, kwargs = task.args, task.kwargs
    if run.finished_at is not None:
        args, kwargs = audit_log.past_arguments(session, task, since=run.published_at or run.fired_at)
    own = own_arguments(run)
    return own.get("args", args), own.get("kwargs", kwargs)


def own_arguments(run: Run) -> dict[str, Any]:
    """Return the `args` and `kwargs` that were given for this run, if any.

    Those of system tasks are left out, because a notification has the secret address of its webhook.
    """
    if run.target.startswith(SYSTEM_PREFIX):
        return {}
    given = {"args": run.args, "kwargs": run.kwargs}
    return {name: value for name, value in given.items() if value is not None}


def _call(session: Session, run: Run) -> str:
    """Return the method and URL of a run, or an empty string if they are unknown."""
    task = session.get_one(Task, run.task_id)
    args, kwargs = arguments(session, run, task)
    url = str(kwargs.get("url") or next(iter(args), ""))
    if not url:  # the audit log has no long arguments
        return ""
    slot = run.scheduled_for.astimezone(ZoneInfo(models.timezone_of(task)))
    current_run = CurrentRun(
        id=str(run.id),
        task_id=str(task.id),
        task_name=run.task_name,
        scheduled_for=slot,
        planned_for=(run.planned_for or slot).astimezone(slot.tzinfo),
        attempt=run.attempt,
        caused_by=cause(session, run),
    )
    url = placeholders.fill_masked(url, current_run)
    return f"{kwargs.get('method', 'GET')} {redaction.mask_text(secrets.mask(url))}: "


def cause(session: Session, run: Run) -> Cause | None:
    """Return the outcome of the predecessor's run, if the actor may read that run."""
    if not run.handover:
        return None
    actor = actors.current(session)
    if actor and actor.is_restricted:
        visible = select(Run.id).where(run_conditions.is_cause_of(run))
        with shards.everywhere(session):
            if session.scalar(visible) is None:
                return None
    return Cause(id=str(run.caused_by), **run.handover)


def _remaining(session: Session, run: Run, fraction: float) -> float | None:
    """Estimate the time left from earlier runs. If this run takes longer than usual, use its own progress."""
    if run.attempt_started_at is None or run.finished_at is not None:
        return None
    if run.target == UPSTREAM_WAIT:  # its progress counts tasks, and says nothing about time
        return None
    elapsed = (db.now(session) - run.attempt_started_at).total_seconds()
    usual_duration = session.scalar(
        select(Duration.seconds).where(Duration.task_id == run.task_id, Duration.target == run.target)
    )
    if usual_duration is not None and usual_duration > elapsed:
        return usual_duration - elapsed
    return elapsed * (1 - fraction) / fraction if fraction else None


_STORED = sqlalchemy.text(f"""
    SELECT output.*
    FROM unnest(
        CAST(:wanted_id AS uuid[]), CAST(:wanted_slot AS timestamptz[]), CAST(:wanted_attempt AS smallint[])
    ) AS wanted (id, slot, attempt), LATERAL (
        SELECT * FROM output
        WHERE run_id = wanted.id AND scheduled_for = wanted.slot AND attempt = wanted.attempt AND part <> {PROGRESS}
        OFFSET 0
    ) AS output
    ORDER BY start, part
""")  # noqa: S608 - a constant
