"""Claims: an app asks Punctual before it executes a message. Both sides import this module."""

import secrets
from collections.abc import Mapping
from enum import StrEnum
from typing import Any
from uuid import UUID

from punctual.celery.shared import canvas

QUEUE = "punctual.claims"
"""The queue of claims, on the exchange `punctual`. Unlike reports, they never wait for a pool process of Punctual."""

CLAIM = "claim"
"""The field of a run reference with the id of the claim, in the reports of an execution."""

STEP = "step"
"""The field of a run reference that counts the earlier messages of its attempt, such as retries."""

RANDOM_BITS = 64


class Answer(StrEnum):
    """Punctual's answer to a claim."""

    GRANTED = "granted"
    TAKEN = "taken"
    """Another message executes the run, or has done so."""
    CANCELLED = "cancelled"
    """No message may execute the run."""
    OUTDATED = "outdated"
    """The target, queue or time limits have changed. If the app returns the message, Punctual sends a new one."""


def is_exclusive(reference: Mapping[str, Any]) -> bool:
    """Return whether an execution has claimed its attempt alone. The members of a canvas share one."""
    return CLAIM in reference and canvas.LAST not in reference


def next_reference(reference: Mapping[str, Any]) -> dict[str, Any]:
    """Return the reference for a message that continues an execution."""
    kept = {name: value for name, value in reference.items() if name not in {CLAIM, "is_granted", "is_copy"}}
    return kept | {STEP: reference.get(STEP, 0) + 1}


def make_id(step: int, replacements: int, retries: int) -> UUID:
    """Return a random id that begins with the position of a message in its attempt, so that later ones are greater.

    Celery's own two counters are for the messages of workers without claims, which do not count the step.
    """
    position = min(step, 0xFFFFFF) << 40 | min(replacements, 0xFFFF) << 24 | min(retries, 0xFFFFFF)
    return UUID(int=position << RANDOM_BITS | secrets.randbits(RANDOM_BITS))


def id_range(claim_id: UUID) -> tuple[UUID, UUID]:
    """Return the lowest and the highest id that a claim for a copy of the same message can have."""
    random_part = (1 << RANDOM_BITS) - 1
    return UUID(int=claim_id.int & ~random_part), UUID(int=claim_id.int | random_part)


def ended_id(claim_id: UUID) -> UUID:
    """Return the id that a run has between the execution with this claim and the next one of its attempt."""
    return id_range(claim_id)[1]
