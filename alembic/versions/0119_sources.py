"""The schedules of Celery apps that Punctual follows, and the queues that such apps announce.

Revision ID: 0119
"""

from alembic import op

revision = '0119'
down_revision = '0118'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("""
        CREATE TABLE sources (
            name text NOT NULL,
            scope jsonb NOT NULL,
            holder text NOT NULL,
            lease_until timestamptz NOT NULL,
            version bigint NOT NULL,
            compared_at timestamptz NOT NULL,
            error text,
            problem text,
            problem_since timestamptz,
            released_at timestamptz,
            CONSTRAINT pk_sources PRIMARY KEY (name)
        )
    """)
    op.execute("""
        CREATE TABLE source_entries (
            task_id uuid NOT NULL,
            source text NOT NULL,
            key text NOT NULL,
            digest text NOT NULL,
            task_version integer NOT NULL,
            is_enabled boolean NOT NULL,
            is_static boolean NOT NULL,
            is_missing boolean NOT NULL,
            count_offset bigint NOT NULL,
            written_count bigint NOT NULL,
            CONSTRAINT pk_source_entries PRIMARY KEY (task_id),
            CONSTRAINT uq_source_entries_key UNIQUE (source, key)
        )
    """)
    op.execute("""
        CREATE TABLE app_queues (
            name text NOT NULL,
            created_at timestamptz NOT NULL,
            seen_at timestamptz NOT NULL,
            CONSTRAINT pk_app_queues PRIMARY KEY (name)
        )
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
