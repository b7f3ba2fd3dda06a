"""The gates that hold the tasks of a source while its app may send their calls, and the check of its broker.

A source gets its gate from its first request to this release. 0.5.0 touches no gate, so the first new beat would
mistake the time since this migration for an outage.

Revision ID: 0126
"""

from alembic import op

revision = '0126'
down_revision = '0125'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("ALTER TABLE sources ADD COLUMN on_broker jsonb NOT NULL DEFAULT '[]'::jsonb")
    op.execute("""
        CREATE TABLE source_gates (
            source text NOT NULL,
            reported_at timestamptz NOT NULL,
            watched_at timestamptz NOT NULL,
            held_until timestamptz NOT NULL,
            open_until timestamptz,
            process text,
            storage text,
            CONSTRAINT pk_source_gates PRIMARY KEY (source)
        )
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
