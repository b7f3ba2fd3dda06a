"""Formats the results of the drill as a table and as JSON."""

import json
import re
from collections.abc import Sequence
from dataclasses import asdict
from datetime import datetime
from pathlib import Path
from typing import Any

from drill import cancellations
from drill.checker import CheckedSlot, Outcome, Verdict
from drill.expected_slots import Requirement
from drill.runner import MAX_LATENESS, Result, offences
from drill.violations import Violation

COLUMNS = (
    "fault", "hits", "slots", "on time", "late", "skipped", "repeated", "lost", "doubled", "early", "phantom",
    "worst lateness", "median hit", "last start after the repair", "cancelled statements", "bound", "verdict",
)  # fmt: skip
ACCEPTABLE = frozenset({Outcome.ON_TIME, Outcome.LIMITED, Outcome.SKIPPED, Outcome.OPEN, Outcome.CANCELLED})


def table(results: Sequence[Result], *, markdown: bool = False) -> str:
    """Return the table, with one row for each fault."""
    rows = [COLUMNS, *(_cells(result) for result in results)]
    if markdown:
        rows.insert(1, ("---",) * len(COLUMNS))
        return "\n".join(f"| {' | '.join(row)} |" for row in rows)
    widths = [max(len(row[column]) for row in rows) for column in range(len(COLUMNS))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows
    )


def line(result: Result) -> str:
    """Return one fault's result as a line, followed by its violations, CPU time and cancelled statements."""
    cells = ", ".join(f"{name} {cell}" for name, cell in zip(COLUMNS, _cells(result), strict=True))
    growth = [f"{name} {early:.0f} early on, {late:.0f} at the end" for name, (early, late) in result.growth.items()]
    lines = ["; ".join([cells, *growth])]
    if result.verdict:
        lines += offences(result, result.verdict)
    if result.verdict and result.verdict.skipped_by_overlap:
        lines.append(f"{result.verdict.skipped_by_overlap} runs skipped by overlap")
    for title, seconds in (
        ("in all", result.cpu_in_all),
        (f"in the {MAX_LATENESS:g} s from the slot with the worst lateness", result.cpu_at_worst),
    ):
        if seconds:
            parts = ", ".join(f"{name} {value:.1f}" for name, value in seconds.items())
            lines.append(f"CPU seconds {title}: {sum(seconds.values()):.1f} ({parts})")
    return "\n    ".join(lines + cancellations.lines(result.cancelled))


def _cells(result: Result) -> tuple[str, ...]:
    end = (
        str(len(result.cancelled)),
        str(result.bound),
        "kept" if result.is_passed else f"BROKEN: {'; '.join(result.broken)}",
    )
    hits = str(len(result.hits_done))
    verdict = result.verdict
    if verdict is None:
        return (result.fault, hits, *["?"] * 12, *end)
    numbers = (
        verdict.slots,
        verdict.on_time,
        verdict.late,
        verdict.skipped,
        verdict.retried,
        verdict.lost,
        verdict.doubled,
        verdict.counts[Violation.EARLY],
        verdict.counts[Violation.PHANTOM],
    )
    worst = f"{verdict.worst:.1f} s"
    if any(hit.spared for hit in result.hits_done):
        worst += f", other shards {result.worst_spared:.1f} s"
    delays = (worst, f"{result.median_hit:.1f} s", f"{result.after_repair:.1f} s")
    return (result.fault, hits, *map(str, numbers), *delays, *end)


def write(results: Sequence[Result], path: Path) -> None:
    """Write all details of each fault, including the slots that were not on time."""
    path.write_text(json.dumps([_details(result) for result in results], indent=1, default=_plain), encoding="utf-8")


def summary(result: Result) -> dict[str, Any]:
    """Return the figures that the manual shows for a fault."""
    limits = {"worst": result.bound.worst, "after_repair": result.bound.max_after_repair}
    figures: dict[str, Any] = {
        "bound": {kind: limit for kind, limit in limits.items() if limit is not None},
        "passed": result.is_passed,
        "broken": [_without_message(text) for text in result.broken],
        "hits": len(result.hits_done),
    }
    verdict = result.verdict
    if verdict is None:
        return figures
    return figures | {
        "slots": verdict.slots,
        "late": verdict.late,
        "lost": verdict.lost,
        "doubled": verdict.doubled,
        "repeated": verdict.retried,
        "skipped_by_overlap": verdict.skipped_by_overlap,
        "worst": round(verdict.worst, 3),
        "after_repair": round(result.after_repair, 3),
    }


def _without_message(breach: str) -> str:
    """Reduce an exception to its type, because its message may contain paths and addresses of this machine."""
    if exception := re.match(r"([A-Z]\w+): ", breach):
        return f"the drill ended with {exception[1]}"
    return breach


def _details(result: Result) -> dict[str, Any]:
    verdict = result.verdict
    details: dict[str, Any] = {
        "fault": result.fault,
        "bound": asdict(result.bound),
        "passed": result.is_passed,
        "broken": result.broken,
        "hits": [asdict(hit) | {"spared": sorted(hit.spared)} for hit in result.hits_done],
        "answers": result.answers,
        "growth": result.growth,
        "restarts": result.restarts,
        "cancelled_statements": result.cancelled,
        "cpu": [asdict(reading) for reading in result.cpu],
        "waited_for": sorted(result.waited_for),
    }
    if verdict is None:
        return details
    return details | {
        "slots": verdict.slots,
        "on_time": verdict.on_time,
        "late": verdict.late,
        "skipped": verdict.skipped,
        "skipped_by_overlap": verdict.skipped_by_overlap,
        "cancelled": verdict.cancelled,
        "retried": verdict.retried,
        "worst": verdict.worst,
        "worst_outside": verdict.worst_without_fault,
        "after_heal": result.after_repair,
        "by_hit": [asdict(each) for each in verdict.faults],
        "violations": {str(kind): count for kind, count in verdict.counts.items()},
        "descriptions": verdict.violations,
        "offending": [_slot(each) for each in verdict.checked_slots if _offends(each)],
        "records": _records(result, verdict),
    }


def _records(result: Result, verdict: Verdict) -> dict[str, Any]:
    """Return all records of the tasks that are mentioned in the verdict."""
    words = {word for description in verdict.violations for word in description.split()} | {
        task for task, _ in result.waited_for
    }
    return {
        name: [asdict(each) for each in records if each.task in words]
        for name, records in (("calls", result.calls), ("rows", result.rows), ("starts", result.starts))
    }


def _offends(each: CheckedSlot) -> bool:
    return each.outcome not in ACCEPTABLE and each.slot.requirement == Requirement.MUST


def _slot(each: CheckedSlot) -> dict[str, Any]:
    return {
        "task": each.slot.task,
        "kind": each.slot.kind,
        "at": each.slot.at,
        "due": each.slot.due,
        "outcome": each.outcome,
        "lateness": each.lateness,
        "started_at": each.started_at,
        "starts": each.starts,
    }


def _plain(value: object) -> str:
    return value.isoformat() if isinstance(value, datetime) else str(value)
