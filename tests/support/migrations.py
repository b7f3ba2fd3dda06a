"""Migration jobs, further migrations, and database users who are no superusers."""

import os
import runpy
import shutil
import subprocess
import sys
import threading
from contextlib import contextmanager

from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import NullPool, create_engine, make_url

from app import settings
from app.db import schema
from support.shards import connect
from support.stores import ROOT

FUTURE = """
from alembic import op

revision, down_revision, branch_labels, depends_on = "0999", "{head}", None, None


def upgrade():
    {body}
"""


def convert_old_rows(url=None):
    """Repeat the migration 0152, for the rows that a test has given the form of an earlier release."""
    upgrade = runpy.run_path(str(ROOT / "alembic/versions/0152_present_forms.py"))["upgrade"]
    with create_engine(url or settings.load().DATABASE_URL.get_secret_value(), poolclass=NullPool).connect() as link:
        context = MigrationContext.configure(link)
        with Operations.context(context), context.begin_transaction():
            upgrade()


def copy_with_migration(folder, *lines):
    """Copy the migrations to a folder, and add revision 0999 with these lines. Return the folder."""
    shutil.copytree(ROOT / "alembic", folder / "alembic", ignore=shutil.ignore_patterns("__pycache__"))
    script = FUTURE.format(head=max(schema.recorded()), body="\n    ".join(lines))
    (folder / "alembic/versions/0999_future.py").write_text(script)
    shutil.copy(ROOT / "alembic.ini", folder)
    return folder


@contextmanager
def migrating(url, folder=ROOT):
    """Run a migration job in a folder. Yield its process and the lines that it prints."""
    words = [sys.executable, "-P", "-m", "alembic", "upgrade", "head"]
    env = os.environ | {"DATABASE_URL": url, "PYTHONPATH": str(ROOT)}
    lines = []
    with subprocess.Popen(words, cwd=folder, env=env, stderr=subprocess.PIPE, text=True) as job:
        reading = threading.Thread(target=lambda: lines.extend(job.stderr))
        reading.start()
        try:
            yield job, lines
        finally:
            job.kill()
            reading.join()


@contextmanager
def ordinary_user(url, name="user", *, may_create=True):
    """Create a user who does not own the database. Yield the URL with which that user connects."""
    user = f"{make_url(url).database}_{name}"
    with connect(url) as admin:
        admin.execute(f"CREATE USER {user} PASSWORD 'throwaway'; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
        if may_create:
            admin.execute(f"GRANT CREATE ON SCHEMA public TO {user}")
        try:
            yield make_url(url).set(username=user, password="throwaway").render_as_string(hide_password=False)
        finally:
            admin.execute(f"DROP OWNED BY {user} CASCADE; DROP USER {user}")
