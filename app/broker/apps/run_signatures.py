"""Signatures of run references. Another app can only report for the runs whose messages it has received."""

import hmac
import logging
from dataclasses import replace
from functools import lru_cache

from sqlalchemy import select

from app import db
from app.messages import RunReference
from app.models import SigningKey

log = logging.getLogger(__name__)


def sign(reference: RunReference) -> RunReference:
    """Return the reference with a signature of the attempt and its task."""
    content = f"{reference.task} {reference.run} {reference.slot.timestamp()} {reference.attempt}"
    return replace(reference, signature=hmac.new(load_key(), content.encode(), "sha256").hexdigest())


def verify(raw: object) -> RunReference | None:
    """Return the reference from a report, or None if it is invalid or was not signed by `sign`."""
    reference = RunReference.read(raw)
    if reference and hmac.compare_digest(sign(reference).signature.encode(), reference.signature.encode()):
        return reference
    log.warning("ignoring a report with an invalid signature for %.300r", raw)
    return None


@lru_cache(maxsize=1)
def load_key() -> bytes:
    with db.statement() as session:
        return session.scalars(select(SigningKey.key)).one()
