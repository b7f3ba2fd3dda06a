"""gunicorn's settings: `gunicorn --config python:web.gunicorn_config web.main:app`. The parent process reads them."""

import gc
import math
import os
import sys
from http import HTTPStatus
from importlib import import_module
from typing import Any

from gunicorn import glogging  # type: ignore[import-untyped]
from gunicorn.http import wsgi  # type: ignore[import-untyped]

from app import db, machine, settings
from app.process import deadline
from app.shards import availability
from app.telemetry import logs, tracing
from web.access import auth

auth.require_secrets()  # checked here, because gunicorn would restart a failing worker for ever

_config = settings.load()

if _config.PUNCTUAL_SHARD:
    sys.exit("punctual: PUNCTUAL_SHARD: web serves all shards. Set it only for beats and workers")

MAX_UNREAD_BODY = 64 * 1024
"""Bytes of an unread body at which gunicorn closes the connection instead of discarding them."""


class Logger(glogging.Logger):  # type: ignore[misc]
    """Write gunicorn's log lines in the format of all others."""

    def setup(self, cfg: Any) -> None:
        self.cfg = cfg
        self._access_log_enabled = False
        logs.configure()
        self.error_log.propagate = True
        self.error_log.setLevel(_config.LOG_LEVEL)


class HeaderBuffer:
    """A connection that sends the response headers together with the first part of the body.

    gunicorn sends them one after the other. If web is killed in between, a proxy has already forwarded the headers and
    can no longer retry the request on another web process.
    """

    def __init__(self, inner: Any) -> None:
        self.inner = inner
        self.headers: bytes | None = b""

    def __getattr__(self, name: str) -> Any:
        self.flush()
        return getattr(self.inner, name)

    def sendall(self, data: bytes) -> None:
        if self.headers == b"":
            self.headers = data
        else:
            headers, self.headers = self.headers or b"", None
            self.inner.sendall(headers + data)

    def flush(self) -> None:
        """Send headers that no body follows."""
        headers, self.headers = self.headers, None
        if headers:
            self.inner.sendall(headers)


class Response(wsgi.Response):  # type: ignore[misc]
    """gunicorn's response, on a connection that delays the headers."""

    def __init__(self, req: Any, sock: Any, cfg: Any) -> None:
        super().__init__(req, HeaderBuffer(sock), cfg)

    def should_close(self) -> bool:
        """Also close after refusing a request whose body may be large and unread.

        gunicorn would answer with keep-alive and then close, which races with the client's next request.
        """
        if (self.status_code or 0) >= HTTPStatus.BAD_REQUEST:
            headers = dict(self.req.headers)
            if "TRANSFER-ENCODING" in headers or int(headers.get("CONTENT-LENGTH", 0)) >= MAX_UNREAD_BODY:
                return True
        return bool(super().should_close())

    def close(self) -> None:
        super().close()
        self.sock.flush()


wsgi.Response = Response  # gunicorn's workers create it for each request


def on_starting(_server: Any) -> None:
    """Run in the parent process before it forks."""
    availability.exit_on_contradiction()
    import_module("web.main").app  # noqa: B018 - creates the app, so that the processes share 80 MB
    import_module("web.api.system.health").own_readiness()
    gc.collect()
    gc.freeze()  # the garbage collector would copy memory that the processes share
    deadline.watch()


def post_worker_init(_worker: Any) -> None:
    """Run in each worker process after the fork."""
    db.discard_connections()
    tracing.start("web")
    deadline.watch()


_host = f"[{_config.HOST}]" if ":" in _config.HOST else _config.HOST

bind = f"{_host}:{_config.PORT}"
worker_class = "gthread"
# a quota of one processor gains nothing from a second process
workers = _config.PUNCTUAL_WEB_PROCESSES or min(2, machine.processors())
threads = 16  # half of them may wait for a run to end: see web/api/runs.py
timeout = 60
graceful_timeout = min(10, math.ceil(_config.PUNCTUAL_SHUTDOWN_GRACE))
keepalive = 5
limit_request_line = 8190  # a query may contain a cursor of 2,000 characters
preload_app = False  # connections must not be shared across a fork
logger_class = Logger
accesslog = None
control_socket_disable = True  # two web processes of one user would use the same path
proc_name = "punctual-web"
worker_tmp_dir = "/dev/shm" if os.path.isdir("/dev/shm") else None  # noqa: PTH112, S108 - a full disk must not stall heartbeats
