"""Calls PUNCTUAL_PING_URL while canaries succeed, so that another service notices if Punctual stops working."""

import asyncio
import logging
import threading

from app import db, shards
from app.tasks.system import canary
from app.telemetry import logs

INTERVAL = 60.0
"""Seconds between two pings."""

RETRY_INTERVAL = 15.0
"""Seconds until the next check if no ping was accepted."""

TIMEOUT = 10.0
"""Seconds for a request."""

log = logging.getLogger(__name__)


class Pinger(threading.Thread):
    """Every beat pings, so that a failover leaves no gap. The URL is a secret and is never logged."""

    def __init__(self, url: str, stopping: threading.Event) -> None:
        super().__init__(name="pinger", daemon=True)
        self.url = url
        self.stopping = stopping
        self.outage = logs.Outage(log)

    def run(self) -> None:
        pause = 0.0
        while not self.stopping.wait(pause):
            pause = RETRY_INTERVAL
            with self.outage.log_errors("pinger"):
                if self.step():
                    pause = INTERVAL

    def step(self) -> bool:
        """Ping if the runs of all queues are executed, in all shards. Return whether a ping was accepted."""
        for shard in range(shards.count()):
            with shards.on(shard), db.transaction() as session:
                statuses = canary.statuses(session, db.now(session))
            # a new canary is not silent yet, but it has proved nothing
            if any(each.is_silent for each in statuses) or all(each.duration is None for each in statuses):
                return False
        return asyncio.run(self._ping())

    async def _ping(self) -> bool:
        from app.outgoing import exchange, http_client, safe_http  # noqa: PLC0415 - saves 4 MB without the setting

        try:
            async with http_client.Client() as client:
                url = safe_http.parse(self.url)
                response = await client.send("GET", url, {}, b"", timeout=TIMEOUT, allow_private=True)
        except (safe_http.UrlRefused, exchange.RequestFailed, TimeoutError) as exc:
            log.warning("PUNCTUAL_PING_URL did not answer, retrying: %s", type(exc).__name__)
            return False
        if not response.is_success:
            log.warning("PUNCTUAL_PING_URL answered %d, retrying", response.status)
        return response.is_success
