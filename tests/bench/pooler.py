"""PostgreSQL's CPU time for an idle beat and worker, directly and behind PgBouncer in transaction mode."""

import math
import os
import time

from bench import load, scale, usage
from bench.figures import Figure
from deploy.server.stores import embedded_stores
from drill import pgbouncer

WORKER = "celery -A workers.main:celery_app worker"

REST_SECONDS = scale.seconds(30)
"""Seconds until the connections have made their first plans."""

SECONDS = scale.seconds(60)


def idle() -> list[Figure]:
    url = os.environ["DATABASE_URL"]
    direct = _share_of_core(url)
    with embedded_stores.temporary_folder() as folder, pgbouncer.running(folder, url, "transaction") as (_, pooled_url):
        pooled = _share_of_core(pooled_url)
    ratio = pooled / (direct or math.nan)  # a tiny run may be too short for a clock tick
    return [
        Figure(name="idle PostgreSQL: direct", value=direct, unit="% of a core"),
        Figure(name="idle PostgreSQL: behind PgBouncer", value=pooled, unit="% of a core"),
        Figure(name="idle PostgreSQL: behind PgBouncer against direct", value=ratio, unit="times"),
    ]


def _share_of_core(url: str) -> float:
    with load.running(beats=1, worker=WORKER, env={"DATABASE_URL": url}):
        time.sleep(REST_SECONDS)
        meter = usage.Meter({"PostgreSQL": usage.postgresql()})
        time.sleep(SECONDS)
        return meter.used()["PostgreSQL"] / SECONDS * 100
