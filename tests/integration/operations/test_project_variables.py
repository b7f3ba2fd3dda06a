"""Variables that a project sets after the start do not change Punctual's connections."""

import pytest
from psycopg import pq

from app import settings
from app.db import engine


@pytest.mark.usefixtures("database")
def test_later_variables_of_libpq_are_ignored(monkeypatch, tmp_path):
    settings.load()
    (tmp_path / "services").write_text("[shop]\nhostaddr=127.0.0.1\nport=1\nsslmode=verify-full\n")
    variables = {option.envvar.decode(): "/invalid" for option in pq.Conninfo.get_defaults() if option.envvar}
    for added in (variables.keys() - {"PGSERVICE"}, {"PGSERVICE", "PGSERVICEFILE"}):
        values = variables | {"PGSERVICE": "shop", "PGSERVICEFILE": str(tmp_path / "services")}
        with monkeypatch.context() as project:
            for name in added:
                project.setenv(name, values[name])
            with engine.long_connection() as connection:
                assert connection.execute("SELECT count(*) FROM tasks").fetchone()
