"""Lists, pages and chores with 1,000,000 tasks against 100,000. Two processes measure each of them in turns.

Both databases are aged by `bench.history`. With BENCH_KEEP=1 they stay on the server of TEST_DATABASE_URL, and the
rounds of the next three hours need not fill them again.
"""

import multiprocessing
import os
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import Any
from uuid import UUID

from sqlalchemy import make_url

from app import db, forecast, settings
from app.access import api_keys
from app.broker import publisher
from app.monitoring.statistics import durations
from beat.chores import repairs, rescue, upkeep
from beat.routines.retention import RetentionJob
from bench import environment, history, load, pages, scale
from bench.figures import Figure
from deploy.server.backups import restore
from web.incoming import lists

SIZES = (scale.pick(100_000, tiny=200), scale.pick(1_000_000, tiny=400))
TURNS = scale.pick(5, tiny=1)

TASK_FILTERS = (
    *("", "state=paused", "state=completed", "state=deleted", "note=migration"),
    *(f"health={health}" for health in ("failing", "late", "healthy", "paused", "finished")),
    *("label=customer:7", "label=region:7", "label=team:7", "label=team:none"),
    *("target=debug.sleep", "target=debug.echo", "q=final+notice", "q=reminder", "q=no-such-task"),
    *("search=final+reminder", "search=renewal", "search=no-such-task"),
)
LISTS = (
    *(f"/tasks?{each}" for each in TASK_FILTERS),
    *("/runs", "/runs?state=failed", "/runs?state=skipped", "/incidents", "/forecast", "/cluster"),
)
PAGES = ("/", "/tasks?order=newest", "/tasks?order=next", "/runs?q=no-such-task", "/forecast?label=team:7")
ADDRESSES = (*(f"/api/v1{each}" for each in LISTS), *LISTS, *PAGES)
KEYS: dict[str, dict[str, Any]] = {
    "customer": {"labels": {"customer": "7"}},
    "team": {"labels": {"team": "7"}},
    "queue": {"labels": {}, "queues": ["rare"]},
}
RESTRICTED = ("/api/v1/tasks", "/api/v1/runs", "/api/v1/runs?state=failed", "/api/v1/incidents", "/", "/tasks", "/runs")
NEW_TASK = {"name": "new", "target": load.TARGET, "schedule": {"type": "interval", "every": 3600}}
POSTS = {
    "/api/v1/tasks?dry_run=1": NEW_TASK,
    "/api/v1/tasks/import?dry_run=1": {"items": [NEW_TASK], "owner": "shop"},
    "/api/v1/tasks/bulk/delete": {"label": "team:none"},
}
OFFER_TARGET = """
    INSERT INTO targets (name, queue, signature, documentation, last_seen_at)
    VALUES (%s, 'default', '(*args, **kwargs)', '', now())
    ON CONFLICT (name) DO UPDATE SET last_seen_at = now()
"""


def growth() -> list[Figure]:
    """Return the time of each case in the large database, and its ratio to the time in the small one."""
    figures = []
    with ExitStack() as stack:
        processes = [stack.enter_context(_process(size)) for size in SIZES]
        preparations = [process.submit(_prepare, size) for process, size in zip(processes, SIZES, strict=True)]
        names, _ = (each.result() for each in preparations)
        for name in names:
            turns = [[process.submit(_time, name).result() for process in processes] for _ in range(1 + TURNS)]
            small, large = map(statistics.median, zip(*turns[1:], strict=True))
            figures.append(Figure(name=name, value=large * 1000, unit="ms"))
            figures.append(Figure(name=f"{name}: ratio", value=large / small, unit="times"))
    ratios = [figure.value for figure in figures if figure.unit == "times"]
    figures.append(Figure(name="growth: median ratio", value=statistics.median(ratios), unit="times"))
    figures.append(Figure(name="growth: worst ratio", value=max(ratios), unit="times"))
    return figures


@contextmanager
def _process(size: int) -> Iterator[ProcessPoolExecutor]:
    """Yield a process that has its own database."""
    name, original_url = f"punctual_bench_growth_{size}", os.environ["DATABASE_URL"]
    with environment.connection() as server:
        if not server.execute("SELECT FROM pg_database WHERE datname = %s", [name]).rowcount:
            server.execute(f"CREATE DATABASE {name}")
        try:
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
                url = make_url(original_url).set(database=name).render_as_string(hide_password=False)
                process.submit(_use_database, url).result()
                yield process
        finally:
            if not os.environ.get("BENCH_KEEP"):
                server.execute(f"DROP DATABASE {name} WITH (FORCE)")


def _use_database(url: str) -> None:
    os.environ["DATABASE_URL"] = url
    settings.load.cache_clear()
    restore.migrate(url)


def _prepare(size: int) -> list[str]:
    lists.FIRST_LIMIT = 60  # a slow list must appear as a figure, and the first turn may read from the disk
    if not load.scalar("SELECT count(*) FROM forecasts"):
        history.fill(size)
    with environment.connection() as connection:  # kept data must not look like the end of an outage
        connection.execute("DELETE FROM clock")
        connection.execute(OFFER_TARGET, [load.TARGET])
    forecast.store()
    return list(_cases())


def _time(name: str) -> float:
    started = time.monotonic()
    _cases()[name]()
    return time.monotonic() - started


@cache
def _cases() -> dict[str, Callable[[], object]]:
    admin = _requester(os.environ["PUNCTUAL_ADMIN_KEY"])
    cases: dict[str, Callable[[], object]] = {address: partial(admin, address) for address in ADDRESSES}
    cases |= {f"POST {address}": partial(admin, address, body) for address, body in POSTS.items()}
    for name, restrictions in KEYS.items():
        with db.transaction() as session:
            key = api_keys.create(session, db.now(session), {"name": name, "role": "viewer"} | restrictions)
        request = _requester(key.text)
        cases |= {f"key of a {name}: {address}": partial(request, address) for address in RESTRICTED}
    all_chores = upkeep.Chores(publisher.Publisher(), upkeep.TurnResult).all
    all_chores += repairs.Repairs(publisher.Publisher()).all + rescue.Rescue(publisher.Publisher()).all
    cases |= {f"chore {chore.name}": chore.step for chore in all_chores if chore.name != "announce"}
    return cases | {
        "chore learn_durations": _learn_middle_batch,
        "retention job": RetentionJob().prune,
        "forecaster": forecast.store,
    }


def _learn_middle_batch() -> None:
    with db.transaction() as session:
        durations.update_estimates(session, db.now(session), UUID(int=2**127))


def _requester(key: str) -> Callable[..., None]:
    client = pages.signed_in(key)

    def request(address: str, body: object = None) -> None:
        headers = {"Authorization": f"Bearer {key}"} if address.startswith("/api/") else {}
        response = client.post(address, json=body, headers=headers) if body else client.get(address, headers=headers)
        if response.status_code != 200:
            raise environment.NotReached(f"{address} answered {response.status_code}")

    return request
