"""Keeps the tests, the drill and the benchmarks away from the servers of other programs, because they empty them.

As a command, it is `deploy.embedded_stores` without the servers of the environment.
"""

import os
import re
import runpy

FOREIGN_VARIABLE = re.compile(
    r"""(
        (_PUNCTUAL_DEFAULT_)?(DATABASE|DATABASE_READ|REDIS|BROKER)_URL
        | PUNCTUAL_(\w*URLS?|CHANNEL_\w+|NOTIFY_\w+)
        | PUNCTUAL_(KEY|SECRET_KEY|SESSION_KEY|SESSION_KEY_FALLBACK)  # they would win over the keys that tests set
        | CELERY_(BROKER_\w*URL|RESULT_BACKEND)  # Celery prefers them to the URLs in an app's code
        | PG(HOST|HOSTADDR|PORT|SERVICE)  # libpq adds them to a URL
    )(_FILE)?""",
    re.VERBOSE,
)


def forget_foreign() -> None:
    """Remove the variables that may name the servers of a real system."""
    for name in list(filter(FOREIGN_VARIABLE.fullmatch, os.environ)):
        del os.environ[name]


def use_named() -> None:
    """Use only the servers that the `TEST_` variables name."""
    forget_foreign()
    for name in ("DATABASE_URL", "REDIS_URL"):
        if url := os.environ.get(f"TEST_{name}"):
            os.environ[name] = url
    if brokers := os.environ.get("TEST_BROKERS", "").split():
        os.environ["BROKER_URL"] = brokers[0]


if __name__ == "__main__":
    use_named()
    runpy.run_module("deploy.embedded_stores", run_name="__main__")
