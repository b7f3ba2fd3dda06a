"""The message that an app has sent for a run itself. If it is lost, Punctual repeats it without the app's code."""

import base64
from collections.abc import Collection
from typing import Annotated, Any, Self

import amqp.serialization
from kombu.utils import json
from pydantic import BaseModel, Field, model_validator
from sqlalchemy import select, tuple_

from app import db
from app.messages import RunReference
from app.models import Run

MAX_HEADERS = 64 * 1024
"""Bytes of all headers, which must fit into one frame of AMQP."""

Name = Annotated[str, Field(max_length=255, pattern=r"^[ -~]*$")]


class SentCall(BaseModel):
    """A message as `punctual.celery.shared.beat_calls` describes it."""

    body: str
    """In Base64, because the app may use any serializer."""
    content_type: Name
    encoding: Name
    headers: dict[str, Any]
    reply_to: Name
    priority: Annotated[int, Field(ge=0, le=255)] | None

    @classmethod
    def read(cls, text: str) -> Self:
        """Raise ValueError if the message could not be published, because it would hold up the others of its batch."""
        try:
            return cls.model_validate(json.loads(text))
        except Exception as exc:  # kombu and py-amqp raise several kinds of errors
            raise ValueError("not a message of Celery") from exc

    @model_validator(mode="after")
    def _check(self) -> Self:
        base64.b64decode(self.body, validate=True)
        if len(self.headers["id"].encode()) > 255 or len(amqp.serialization.dumps("F", [self.headers])) > MAX_HEADERS:  # noqa: PLR2004
            raise ValueError("too long")
        return self

    @property
    def payload(self) -> bytes:
        return base64.b64decode(self.body)


def load(references: Collection[RunReference]) -> dict[RunReference, SentCall]:
    """Return the messages that apps have sent for these attempts."""
    if not references:
        return {}
    by_attempt = {(each.run, each.attempt): each for each in references}
    is_wanted = tuple_(Run.id, Run.scheduled_for).in_([(each.run, each.slot) for each in references])
    with db.statement() as session:
        rows = session.execute(select(Run.id, Run.sending).where(is_wanted, Run.sending.is_not(None))).all()
    return {
        by_attempt[run_id, sending["attempt"]]: SentCall.read(sending["message"])
        for run_id, sending in rows
        if sending and sending.get("message") and (run_id, sending["attempt"]) in by_attempt
    }
