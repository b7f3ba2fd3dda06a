"""A time limit for each read from Redis as the broker.

kombu reads a control message when its poll reports one, and redis-py ignores `socket_timeout` for that read. After a
false report or half a message, the thread would wait forever, and receive no runs either. With the limit it reconnects.
"""

from typing import Any


def limit_reads(connection_class: Any) -> Any:
    """Return a subclass of a connection of redis-py, whose reads cannot turn `socket_timeout` off."""

    class Connection(connection_class):  # type: ignore[misc]
        def read_response(self, *args: Any, **options: Any) -> Any:
            if options.get("timeout") is None:
                options.pop("timeout", None)
            return super().read_response(*args, **options)

    return Connection
