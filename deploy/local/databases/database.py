"""Single queries of the supervisor. It keeps no connection, because its forks would inherit it."""

from typing import Any

import psycopg
from pydantic import SecretStr
from sqlalchemy import make_url


def query(database_url: SecretStr, text: str, *parameters: object) -> list[Any] | None:
    """Return the rows, or None if the database does not answer in time."""
    url = make_url(database_url.get_secret_value())
    options = {**url.get_dialect()().create_connect_args(url)[1], "connect_timeout": 3}
    try:
        with psycopg.connect(**options) as connection:
            connection.execute("SET LOCAL statement_timeout = '5s'")
            return connection.execute(text, parameters).fetchall()
    except psycopg.Error:
        return None
