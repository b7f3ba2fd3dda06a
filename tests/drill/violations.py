"""The kinds of violations that the drill finds."""

from enum import StrEnum


class Violation(StrEnum):
    """Outcomes that must never occur."""

    LOST = "lost"
    MISSED = "recorded as missed"
    """A slot that must start was missed. Slots that the catch-up policy may skip do not count."""
    LATE = "late outside of any fault"
    EARLY = "early"
    RECORDED_TWICE = "recorded twice"
    EXECUTED_TWICE = "executed twice"
    """More starts than recorded attempts, or any second start in the connected app while its claims were answered."""
    OUTDATED = "started with replaced arguments"
    PHANTOM = "without a slot"
    """A run or a start without a slot, or a start without a run."""
    UNENDED = "without an end"
    """It has started, but no outcome is recorded."""
    DISAGREEMENT = "disagreement"
    """The cross-check has another result, so the checker is wrong."""
    FAILED = "recorded as failed"
    """No target of the drill fails by itself."""
    FALSE_SUCCESS = "succeeded without finishing"
    OVERLAP = "beside itself"
    """Two executions of a task with `overlap: skip` at the same time."""
    OVER_LIMIT = "over a limit"
    OUTLIVED = "outlived its attempt"
    INTERRUPTED = "interrupted or repeated"
    """A job was not left to finish. Faults that end a worker's processes permit this."""
