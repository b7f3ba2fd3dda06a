"""Each session asks PostgreSQL to notice the death of its machine."""

import pytest
from pydantic import SecretStr
from sqlalchemy import make_url, text

from app import db

SOURCES = r"SELECT name, source FROM pg_settings WHERE name LIKE 'tcp\_%'"
"""It does not read the values, because they are 0 on a Unix socket."""

NAMES = ("tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout")


def test_a_connection_that_holds_locks_for_long_has_the_servers_keepalives(database):
    with db.long_connection() as connection:
        assert dict(connection.execute(SOURCES).fetchall()) == dict.fromkeys(NAMES, "session")


@pytest.mark.thorough
def test_a_keepalive_in_the_url_wins(database):
    url = make_url(database).update_query_dict({"options": "-c tcp_keepalives_idle=600"})
    engine = db.make_engine(SecretStr(url.render_as_string(hide_password=False)))
    with db.session_on(engine) as session:
        sources = dict(session.execute(text(SOURCES)).all())
    engine.dispose()
    assert sources == dict.fromkeys(NAMES, "session") | {"tcp_keepalives_idle": "client"}
