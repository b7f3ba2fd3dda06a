"""The row with which beats check that commits succeed, and the last outage of PostgreSQL.

Revision ID: 0144
"""

from alembic import op

revision = '0144'
down_revision = '0143'
branch_labels = None
depends_on = None


def upgrade() -> None:
    op.execute("""
        CREATE TABLE write_probe (
            id smallint CONSTRAINT pk_write_probe PRIMARY KEY CONSTRAINT ck_write_probe_one_row CHECK (id = 1),
            written_at timestamptz NOT NULL,
            outage_from timestamptz,
            outage_until timestamptz
        )
    """)


def downgrade() -> None:
    raise NotImplementedError('Restore a backup instead.')
