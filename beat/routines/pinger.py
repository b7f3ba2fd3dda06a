"""Calls PUNCTUAL_PING_URL while canaries succeed, so that another service notices if Punctual stops working."""

import asyncio
import logging

from app import db, shards
from app.process.routine import Routine
from app.tasks.system import canary

INTERVAL = 60.0
"""Seconds between two pings."""

RETRY_INTERVAL = 15.0
"""Seconds until the next check if no ping was accepted."""

TIMEOUT = 10.0
"""Seconds for a request."""

log = logging.getLogger(__name__)


class Pinger(Routine):
    """Every beat pings, so that a failover leaves no gap. The URL is a secret and is never logged."""

    def __init__(self, url: str) -> None:
        super().__init__("pinger", INTERVAL, self._ping_and_plan, log, retry_interval=RETRY_INTERVAL)
        self.url = url

    def _ping_and_plan(self) -> None:
        self.interval = INTERVAL if self.step() else RETRY_INTERVAL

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
