"""Settings of the embedded PostgreSQL that was started for this process. Any other server is left as it is."""

import os
from functools import cache
from pathlib import Path

import psycopg
from psycopg import sql
from sqlalchemy import make_url

from deploy.server import supervisor
from deploy.server.stores import embedded_postgres, embedded_stores
from support.stores import GIVEN

_settings = {}


@cache
def data_folder():
    """Return the temporary data folder of the server, or None if the server is not ours."""
    data = Path(os.environ.get(supervisor.DATA_VARIABLE, ""))
    is_temporary = (data / embedded_stores.TEMPORARY_MARK).exists() and (data / embedded_postgres.FOLDER).exists()
    if is_temporary and GIVEN["DATABASE_URL"] == embedded_postgres.database_url(data):
        return data
    return None


def configure(settings):
    if not data_folder() or settings.items() <= _settings.items():
        return
    url = make_url(GIVEN["DATABASE_URL"]).set(drivername="postgresql")
    with psycopg.connect(url.render_as_string(hide_password=False), autocommit=True) as connection:
        connection.execute("LOAD 'auto_explain'")  # its settings are unknown until then
        for name, value in settings.items():
            connection.execute(f"ALTER SYSTEM SET {name} = {sql.quote(value)}")
        connection.execute("SELECT pg_reload_conf()")
    _settings.update(settings)
