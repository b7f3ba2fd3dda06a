"""The default timeout of tasks, and the two timeouts into which the form and the command line turn that of a URL."""

from punctual.types import Json

DEFAULT_TIMEOUT = 300

WAIT_TIMEOUT = 7_200
"""The default timeout of `upstream.wait`, unless its period is shorter."""

WITHOUT_OPTIONS = frozenset({"http.request", "shell.run", "upstream.wait", "debug.echo", "debug.fail", "debug.sleep"})
"""The built-in targets. Unlike a user's function, they have no Celery time limit or retries that a task could take."""

REQUEST_TIMEOUT = 30
"""The default timeout of `http.request` in seconds."""

TIMEOUT_POSITION = 6
"""The index of `timeout` among the arguments of `http.request`."""

MARGIN = 5
"""Seconds by which the request's timeout precedes the task's, because the request's error is more precise."""

MAX_TIMEOUT = 86_400


def request_arguments(kwargs: Json, seconds: float) -> Json:
    """Return the arguments of `http.request` for this time limit. They omit a timeout that is the default."""
    arguments = kwargs | {"timeout": seconds}
    if seconds == REQUEST_TIMEOUT:
        del arguments["timeout"]
    return arguments


def task_timeout(seconds: float) -> float:
    """Return the task's timeout for this time limit. An invalid limit stays, so that the server rejects it."""
    if not 0 < seconds <= MAX_TIMEOUT:
        return seconds
    return min(seconds + MARGIN, MAX_TIMEOUT)
