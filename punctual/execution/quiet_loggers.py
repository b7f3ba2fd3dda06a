"""The loggers of libraries whose routine records reach neither a worker's log nor the output of a run."""

import logging

NAMES = {
    # These write a line for every message. PostgreSQL already holds the record of each run.
    *("amqp", "kombu", "celery.redirected", "celery.worker.strategy"),
    # These log arguments, results or credentials.
    *("celery.app.trace", "celery.pool", "authlib", "oauthlib", "requests_oauthlib"),
    # These log the URL, the headers or the body of a request, which may contain a token.
    *("httpx", "httpx2", "httpxyz", "httpcore", "httpcore2", "httpcorexyz", "hpack", "urllib3"),
    *("botocore", "googleapiclient.discovery", "azure.core.pipeline.policies"),
    *("elastic_transport.transport", "elasticsearch", "opensearch", "opensearchpy.trace"),
    *("stripe", "twilio.http_client", "twilio.async_http_client"),
    *("openai._base_client", "anthropic._base_client", "groq._base_client"),
}
"""Punctual keeps only the warnings and errors of these loggers and their children."""


class DefaultLevel(int):
    """A log level that the project has not chosen."""

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)


def hides(logger: logging.Logger, level: int, message: object = "") -> bool:
    """Return whether Punctual leaves out a record. A level that the project has set for the library wins."""
    name = logger.name
    is_retry = name == "urllib3.connectionpool" and str(message).startswith("Retrying")  # this warning has the URL
    if level >= logging.WARNING and not is_retry:
        return False
    while name and name not in NAMES:
        name = name.rpartition(".")[0]
    if not name:
        return False
    while logger.parent and not logger.level:
        logger = logger.parent
    return logger.parent is None or isinstance(logger.level, DefaultLevel)
