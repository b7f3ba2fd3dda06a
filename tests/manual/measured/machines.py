"""The table of lost machines. It has every saved trial of `script/drill --machines`."""

from typing import Any

from manual import markdown
from manual.measured import store, wording

HEADINGS = (
    "fault",
    "runs due",
    "lost",
    "duplicated",
    "surviving jobs interrupted",
    "worst delay",
    "failover",
    "worst delay after it",
    "API, p95",
)


def table() -> str:
    rows = store.load(store.MACHINES)
    if not rows:
        return "Not measured yet. Run `script/drill --machines --save`."
    note = f"Each time is from one trial of `script/drill --machines`. {wording.origin(list(rows.values()))}."
    return f"{describe(rows)}\n\n{markdown.wrap(note)}"


def describe(rows: dict[str, dict[str, Any]]) -> str:
    """Return the table, followed by its missed bounds."""
    parts = [wording.table(HEADINGS, [_cells(row) for row in rows.values()], rows.values())]
    for row in rows.values():
        reasons = [reason for trial in row["trials"] for reason in trial["broken"]]
        if reasons:
            parts.append(markdown.wrap(f"**“{row['event']}” missed its bound:** {'; '.join(reasons)}."))
    return "\n\n".join(parts)


def _cells(row: dict[str, Any]) -> list[str]:
    trials = row["trials"]
    title = row["event"]
    if not all(trial["passed"] for trial in trials):
        title = f"**{title}**"
    counts = [f"{sum(trial[name] for trial in trials):,}" for name in ("slots", "lost", "doubled", "interrupted")]
    failover = ["", ""]
    if row["counts_from"]:
        failover = [f"{row['counts_from']}: {_times(trials, 'failover')}", _times(trials, "after_failover")]
    return [title, *counts, _times(trials, "worst"), *failover, _times(trials, "api_p95", 2)]


def _times(trials: list[dict[str, Any]], name: str, digits: int = 1) -> str:
    return ", ".join(f"{trial[name]:.{digits}f} s" for trial in trials)
