"""Plain functions for the drill's workers, which call the recorder like `http.request`."""

import http.client
import json
from typing import Any
from urllib.parse import urlsplit

from celery import shared_task

from drill import jobs


def call_recorder(self: Any, url: str, body: dict[str, Any], timeout: int = jobs.CALL_TIMEOUT) -> int:
    return report_start(self.request.id, url, body, timeout)


def call_with_memory(self: Any, url: str, body: dict[str, Any]) -> int:
    """Hold 40 MB during the call."""
    memory = b"x" * (40 * 1024**2)
    return report_start(self.request.id, url, body) + memory.count(b"y")


def report_start(run: str, url: str, body: dict[str, Any], timeout: int = jobs.CALL_TIMEOUT) -> int:
    """Report the start to the recorder."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=timeout)
    try:
        headers = {"Content-Type": "application/json", "Idempotency-Key": run}
        connection.request("POST", parts.path or "/", json.dumps(body), headers)
        status = connection.getresponse().status
    finally:
        connection.close()
    if status >= http.client.BAD_REQUEST:
        raise RuntimeError(f"the recorder answered {status}")
    return status


# two names, because only the runs of a target that is always quick are batched
call = shared_task(name="drill.call", bind=True)(call_recorder)
hungry = shared_task(name="drill.hungry", bind=True)(call_with_memory)
wait = shared_task(name="drill.wait", bind=True)(call_recorder)
