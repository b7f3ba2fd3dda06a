"""API keys, the audit log, the key that signs run references, and saved responses for idempotency keys."""

from datetime import datetime
from typing import Any

from sqlalchemy import (
    BigInteger,
    Identity,
    Index,
    PrimaryKeyConstraint,
    UniqueConstraint,
    text,
)
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.orm import Mapped, mapped_column

from app import enums
from app.models.base import JSON, Base, one_of


class ApiKey(Base):
    """An API key and its permissions. Only a hash of the secret is stored."""

    __tablename__ = "keys"

    id: Mapped[str] = mapped_column(primary_key=True)
    """The public part of the key."""
    name: Mapped[str]
    role: Mapped[str]
    digest: Mapped[str]
    queues: Mapped[list[Any] | None] = mapped_column(JSONB(none_as_null=True))
    """The queues to which the key is restricted. Null means no restriction."""
    labels: Mapped[JSON]
    """Labels that a task must have to be visible to this key."""
    limit: Mapped[str | None]
    """The limit of every task that this key creates or changes."""
    max_tasks: Mapped[int | None]
    """Maximum number of active and paused tasks. Null means no limit."""
    tasks: Mapped[int] = mapped_column(server_default="0")
    """Upper bound of the number of its active and paused tasks: see `api_keys.add_tasks`."""
    created_at: Mapped[datetime]
    created_by: Mapped[str]
    """The name of the actor who created the key."""
    expires_at: Mapped[datetime | None]
    revoked_at: Mapped[datetime | None]
    last_used_at: Mapped[datetime | None]

    __table_args__ = (one_of("role", enums.Role), Index("ix_keys_created", "created_at", "id"))


class SigningKey(Base):
    """The secret that signs the run references in messages to other apps: see `app.broker.apps.run_signatures`.

    The table has one row.
    """

    __tablename__ = "signing_key"

    key: Mapped[bytes] = mapped_column(primary_key=True)


class AuditEntry(Base):
    """A change by a person or an app. A row is only updated once, when a chore adds it to the hash chain."""

    __tablename__ = "audit"
    is_updated_in_batches = True

    id: Mapped[int] = mapped_column(BigInteger, Identity(always=True), primary_key=True)
    at: Mapped[datetime]
    actor: Mapped[str]
    """The `id` of the `actors.Actor`."""
    actor_name: Mapped[str]
    via: Mapped[str]
    address: Mapped[str | None]
    action: Mapped[str]
    subject: Mapped[str]
    subject_id: Mapped[str]
    subject_name: Mapped[str]
    before: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    """The changed fields with their values before the change."""
    after: Mapped[JSON | None] = mapped_column(JSONB(none_as_null=True))
    position: Mapped[int | None] = mapped_column(BigInteger)
    """Position in the hash chain, starting at 1 without gaps. Null until a chore adds the entry to the chain."""
    previous: Mapped[str | None]
    """The `hash` of the previous entry."""
    hash: Mapped[str | None]

    __table_args__ = (
        one_of("via", enums.Via),
        one_of("subject", enums.Subject),
        UniqueConstraint("position"),
        Index("ix_audit_unsealed", "id", postgresql_where=text("position IS NULL")),
        Index("ix_audit_subject", "subject_id", "id"),
        Index("ix_audit_actor", "actor", "id"),
        Index("ix_audit_at", "at"),
        Index("ix_audit_deletions", "id", postgresql_where=text("action = 'delete'")),
        Index("ix_audit_rare_actions", "action", "id", postgresql_where=text("action <> 'create'")),
        Index("ix_audit_rare_subjects", "subject", "id", postgresql_where=text("subject <> 'task'")),
    )


class SavedResponse(Base):
    """The saved response to a request with an idempotency key."""

    __tablename__ = "saved_responses"

    route: Mapped[str]
    """The operation and, for the REST API, the client. Different routes may use the same key."""
    key: Mapped[str]
    digest: Mapped[str]
    """A hash of the request. Using the key with a different request is an error."""
    response: Mapped[Any] = mapped_column(JSONB())
    created_at: Mapped[datetime]

    __table_args__ = (PrimaryKeyConstraint("route", "key"), Index("ix_saved_responses_created_at", "created_at"))
