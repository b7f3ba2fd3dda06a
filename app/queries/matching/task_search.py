"""Finds tasks by words in any order. Of the arguments, it reads only the host, path, program or function."""

import re

from sqlalchemy import ColumnElement, Text, literal_column

from app.queries.matching import letter_case

MAX_WORDS = 10

# The SQL function `compute_task_terms` must index the same text. Parts of a path that may be secret are left out, as in
# the list of tasks.
_TEXT: ColumnElement[str] = literal_column(
    """
    concat(tasks.name, ' ', tasks.description, ' ', tasks.target, ' ', nullif(tasks.labels, '{}'), ' ',
        CASE tasks.target
            WHEN 'http.request' THEN split_part(split_part(split_part(
                split_part(coalesce(tasks.kwargs ->> 'url', tasks.args ->> 0), '/', 3), '?', 1), '#', 1), '@', -1)
                || regexp_replace(
                    coalesce(substring(
                        coalesce(tasks.kwargs ->> 'url', tasks.args ->> 0) FROM '^[^/]*//[^/?#]*(/[^?#]*)'
                    ), ''),
                    '/(?![a-z]{1,15}[0-9]{0,2}([-_.][a-z]{1,15}[0-9]{0,2})+(/|$))'
                        || '([^/]{20,}|(?=[^/]*[0-9])[^/]{9,})',
                    '/ ', 'g'
                )
            WHEN 'shell.run' THEN CASE
                WHEN coalesce(tasks.kwargs #>> '{call,function}', tasks.args #>> '{3,function}') IS NOT NULL
                THEN coalesce(tasks.kwargs #>> '{call,function}', tasks.args #>> '{3,function}')
                WHEN tasks.kwargs #>> '{argv,0}' IN ('sh', '/bin/sh', 'bash', '/bin/bash')
                    AND tasks.kwargs #>> '{argv,1}' = '-c'
                THEN split_part(split_part(tasks.kwargs #>> '{argv,2}', ' ', 1), '=', 1)
                WHEN tasks.kwargs #>> '{argv,0}' = 'bash' AND tasks.kwargs #>> '{argv,1}' = '-o'
                    AND tasks.kwargs #>> '{argv,3}' = '-c'
                THEN concat('bash ', split_part(split_part(tasks.kwargs #>> '{argv,4}', ' ', 1), '=', 1))
                ELSE coalesce(tasks.kwargs #>> '{argv,0}', tasks.args #>> '{0,0}')
            END
        END
    )""",
    Text,
)


def words(search: str) -> list[str]:
    """Split a search into words. A URL stands for its host, and `key:value` for two words."""
    return re.sub(r"https?://([^/?#\s]*)\S*", r"\1", search).replace(":", " ").split()[:MAX_WORDS] or [search]


def matches(search: str) -> ColumnElement[bool]:
    """Match tasks that contain every word."""
    return letter_case.contains(_TEXT, words(search))
