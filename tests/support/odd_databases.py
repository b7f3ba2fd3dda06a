"""Session defaults that an administrator or another app may have given a database."""

import psycopg
from psycopg import sql

from support.replicas import plain

ODD_DEFAULTS = {
    "default_transaction_isolation": "serializable",
    "datestyle": "German",
    "intervalstyle": "iso_8601",
    "timezone": "Asia/Kathmandu",
    "extra_float_digits": "-3",
    "client_encoding": "LATIN1",
    "standard_conforming_strings": "off",
    "array_nulls": "off",
    "quote_all_identifiers": "on",
    "gin_fuzzy_search_limit": "1",
    "enable_nestloop": "off",
    "enable_indexscan": "off",
    "enable_partition_pruning": "off",
}


def set_defaults(url, defaults):
    with psycopg.connect(plain(url), autocommit=True) as connection:
        for name, value in defaults.items():
            connection.execute(f'ALTER DATABASE "{connection.info.dbname}" SET {name} = {sql.quote(value)}')
