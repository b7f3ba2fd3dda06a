"""Runs on a terminal: the list, one run, and its outcome."""

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from punctual.cli import times
from punctual.cli.terminal import cells, screen
from punctual.cli.terminal.cells import Cell, Column

Run = Mapping[str, Any]

MAX_RESULT = 300
"""Characters of a result after waiting for a run."""


def _duration(run: Run) -> str | None:
    """Return the time of an attempt, or of a run's attempts without the waits between them."""
    if "duration_ms" in run:  # a list has no attempts
        return None if run["duration_ms"] is None else times.duration(run["duration_ms"] / 1000)
    seconds = [_seconds(each) for each in run.get("attempts") or [run] if each["started_at"]]
    return times.duration(sum(seconds)) if seconds else None


def _seconds(attempt: Run) -> float:
    end = datetime.fromisoformat(attempt["finished_at"]) if attempt["finished_at"] else datetime.now(UTC)
    return max((end - datetime.fromisoformat(attempt["started_at"])).total_seconds(), 0)


def _lateness(run: Run) -> str | None:
    return None if run["lateness_ms"] is None else times.duration(max(run["lateness_ms"], 0) / 1000)


def _reason(run: Run) -> Cell:
    if run["error"]:
        return Cell(cells.error(run["error"]), "red", brief=run["error"]["message"])
    return Cell(f"waits for {run['waits_for']}" if run.get("waits_for") else run.get("reason"))


COLUMNS = {
    "id": Column("id"),
    "task": Column(lambda run: run["task_name"] or cells.short_id(run["task_id"]), "cut middle"),
    "state": Column(lambda run: cells.status(run["state"]), "keep"),
    "scheduled": Column("scheduled_for"),
    "took": Column(_duration, "keep"),
    "attempt": Column("attempt", is_optional=True),
    "late by": Column(_lateness, "keep", is_optional=True),
    "trigger": Column("trigger", is_optional=True),
    "reason": Column(_reason, "cut"),
}
ATTEMPT_COLUMNS = {
    "#": Column("attempt"),
    "outcome": Column("outcome", "keep"),
    "started": Column(lambda attempt: times.clock(attempt["started_at"]), "keep"),
    "took": Column(_duration, "keep"),
    "worker": Column("worker", is_optional=True),
    "error": Column(_reason),
}


def _title(run: Run) -> list[str | Cell]:
    of_task: list[str | Cell] = ["of", Cell(run["task_name"], "bold")] if run["task_name"] else []
    return [Cell(cells.short_id(run["id"]), "cyan"), *of_task]


def started(verb: str, run: Run) -> None:
    screen.done(verb, *_title(run))


def queued(verb: str, run: Run) -> None:
    started(verb, run)
    screen.hint(f"To watch it: punctual runs output {cells.short_id(run['id'])} --follow")


def cancelled(run: Run) -> None:
    ended = "Cancelled run" if run["state"] == "cancelled" else "Cancelled the retry of run"
    started(ended if run["finished_at"] else "Stopping run", run)


def introduce(run: Run) -> None:
    """Name the run that was chosen for a task."""
    text = f"Run {cells.short_id(run['id'])}, scheduled for {cells.time(run['scheduled_for']).text}: {run['state']}"
    screen.line(Cell(text, "dim"))


def _headline(run: Run) -> None:
    sign, style = cells.mark(run["state"])
    state = run["state"] if run["finished_at"] else f"is {run['state']}"
    took = [f"after {_duration(run)}"] if run["finished_at"] and _duration(run) else []
    attempts = [f"(attempt {run['attempt']})"] if run["attempt"] > 1 else []
    screen.line(Cell(sign, style), "Run", *_title(run), Cell(state, style), *took, *attempts)


def _result(run: Run) -> dict[str, Any]:
    result = run["result"]
    # the output has these texts, unless they are a function's result
    if run["target"] == "shell.run" and isinstance(result, dict) and result.keys() >= {"code", "stdout", "stderr"}:
        result = {name: value for name, value in result.items() if not name.startswith(("stdout", "stderr"))}
    if run["target"] == "http.request" and isinstance(result, dict):
        result = {name: value for name, value in result.items() if name != "headers"}
    text = None if result is None else json.dumps(result, ensure_ascii=False)
    return {"Error" if run["error"] else "Reason": _reason(run), "Result": text}


def outcome(run: Run, *, has_output: bool = True) -> None:
    """Print the end of a run's output, and how the run has ended."""
    if has_output and run.get("output"):
        screen.text(run["output"])
    if has_output and run.get("remarks"):
        screen.text("\n".join(run["remarks"]))
    _headline(run)
    fields = _result(run)
    if len(fields["Result"] or "") > MAX_RESULT:
        fields["Result"] = f"{fields['Result'][:MAX_RESULT]}… (`punctual runs show` prints more)"
    screen.fields(fields)
    _attempts(run)


def _attempts(run: Run) -> None:
    if len(run.get("attempts", ())) > 1:
        screen.section("Attempts")
        screen.table(run["attempts"], ATTEMPT_COLUMNS)


def show(run: Run) -> None:
    _headline(run)
    screen.line()
    moments = {
        "Scheduled": "scheduled_for",
        **({"Planned for": "planned_for"} if run.get("planned_for") != run["scheduled_for"] else {}),
        "Started": "started_at",
        "Finished": "finished_at",
        "Next attempt": "retry_at",
        "Expires": "expires_at",
    }
    screen.fields(
        {
            **_result(run),
            "Progress": run.get("progress"),
            **{label: times.exact(run[name]) for label, name in moments.items() if run.get(name)},
            "Late by": _lateness(run),
            "Missed runs": run.get("missed") or None,
            **{name.capitalize(): run.get(name) for name in ("trigger", "target", "queue", "limit", "worker")},
            "Caused by": run.get("caused_by"),
            "Started by": run.get("started_by"),
            "Skipped by": run.get("skipped_by"),
            "Task ID": run["task_id"],
            "ID": run["id"],
        }
    )
    _attempts(run)
    if traceback := (run["error"] or {}).get("traceback"):
        screen.section("Traceback")
        screen.text(traceback)
    if run.get("output"):
        screen.section("Output")
        screen.text(run["output"])
    if run.get("remarks"):
        screen.section("Remarks")
        screen.text("\n".join(run["remarks"]))
