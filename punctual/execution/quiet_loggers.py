"""The loggers of libraries whose routine records reach neither a worker's log nor the output of a run."""

import logging

LEVELS = {
    # These write a line for every message. PostgreSQL already holds the record of each run.
    **dict.fromkeys(("amqp", "kombu", "celery.redirected", "celery.worker.strategy"), logging.WARNING),
    # These log arguments, results or credentials.
    **dict.fromkeys(("celery.app.trace", "celery.pool"), logging.WARNING),
    **dict.fromkeys(("authlib", "oauthlib", "requests_oauthlib"), logging.WARNING),
    # These log the URL or the headers of each request, which may contain a token.
    **dict.fromkeys(("httpx", "httpx2", "httpxyz", "httpcore", "httpcore2", "httpcorexyz", "hpack"), logging.WARNING),
    **dict.fromkeys(("urllib3", "botocore", "googleapiclient.discovery"), logging.WARNING),
    "azure.core.pipeline.policies": logging.WARNING,
    "urllib3.connectionpool": logging.ERROR,  # its warning about a retry has the URL
}
"""The lowest level that Punctual keeps of each logger and its children."""


def hides(logger: logging.Logger, level: int) -> bool:
    """Return whether Punctual leaves out a record. A level that the project has set for the library wins."""
    name = logger.name
    while name and name not in LEVELS:
        name = name.rpartition(".")[0]
    if not name or level >= LEVELS[name]:
        return False
    while logger.parent and not logger.level:
        logger = logger.parent
    return logger.parent is None
