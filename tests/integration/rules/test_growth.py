"""Every chore, route and start-up check runs on an aged database, and on one ten times as large.

A case may not read more than twice the buffers, unless ALLOWED lists it with the reason.

New chores and routes are included automatically. In `support.growth`, give a new chore some due work, and a new route
its body and filters.
"""

import pkgutil
from datetime import UTC, datetime
from fnmatch import fnmatchcase

import pytest
from support import openid_provider, receivers
from support.growth import databases, processes
from support.growth.meter import Meter, describe_growth
from support.stores import GIVEN
from support.system import connected_app

from bench import environment
from web import main

SIZES = (5_000, 50_000)

SHRINK = 20
"""These databases stand for 100,000 and 1,000,000 tasks. So the bounds in CAPS are lowered by this factor."""

CAPS = (
    "app.monitoring.statistics.durations.MAX_COMPARED_TASKS",
    "app.queries.maintenance.MAX_COUNTED",
    "app.queries.matching.task_terms.MAX_CANDIDATES",
    "app.queries.obstacles.MAX_READ",
    "app.queries.task_counts.MAX_CHECKED",
    "app.queries.task_counts.MAX_COUNTED",
    "app.tasks.actions.bulk.MAX_BULK",
    "web.ui.runs.MAX_COUNTED",
)
"""Bounds of counts and batches. A cost that ends at one of them must reach it in the smaller database too."""

ALLOWED = (
    # Reads up to all tasks. An export returns every match, sorted by name.
    ["GET /api/v1/tasks/export?label=*"],
    # Reads the tasks that are due within a day. A forecast simulates all of them. A label filter or a restricted key
    # needs a separate forecast.
    ["routine forecaster*", "GET /forecast?label=*", "GET */forecast with the key of a team"],
    # Reads up to 5,000 candidates, or tasks until the page is full. The page counts and sorts the matches, and more
    # tasks mean more matches.
    ["GET /tasks?label=region:7"],
    # Reads all tasks. The search index needs a word of at least three characters.
    ["GET /tasks?search=zz"],
    # Reads the index of all names, unless another filter leaves few tasks. Most locales do not sort names by prefix.
    ["POST /api/v1/tasks/search"],
    # Counts the tasks that are left, to show the progress. The click changes all of them.
    ["POST /tasks/pause-all"],
    # Reads all tasks. An index on schedules would slow down the creation of every task.
    ["GET /tasks?due_with=*"],
    # Reads the runs in the selected period. An index on names or targets would slow down every run.
    ["GET /runs?q=*", "GET /runs?target=*"],
    # Reads runs until the page is full. Causes are stored with incidents, not with runs.
    ["GET /runs?cause=*"],
    # Reads the recent failures. These pages count failures, and more runs mean more failures.
    ["GET /runs?state=failed", "GET /incidents?state=resolved"],
    # Reads the runs of the period, for at most a second. Rollups do not separate teams.
    ["GET / with the key of a team"],
    # Reads the runs or incidents of other tasks too, until the page is full. Runs and incidents have no labels, so each
    # row requires a lookup of its task.
    [
        "GET /api/v1/runs?state=failed with the key of *",
        "GET /runs with the key of a team",
        "GET /api/v1/incidents with the key of a team",
    ],
    # Reads the failed runs of other tasks too, if PostgreSQL's statistics are stale. The query planner then expects
    # fewer failed runs in total than runs of this task.
    ["POST /api/v1/runs/bulk/retry", "POST */runs/retry"],
    # Reads all tasks in use. It checks that names are unique across shards, and that upstream tasks and limits exist.
    ["doctor on two shards"],
)
"""The cases whose growth is inherent, in one row per reason. Filter values are examples."""

ADVICE = (
    "These cases read over twice as many buffers with ten times the data. Fix them. If a constant bounds one, add it to"
    " CAPS. If the growth is inherent, list the case in ALLOWED."
)


def is_in_row(case, row):
    """An asterisk in a name stands for any text."""
    return any(fnmatchcase(case, name.replace("?", "[?]")) for name in row)


def find_growth(small, large):
    """Return a description for each case that has grown with stale or with fresh statistics."""
    found = {}
    for state, costs in large.items():
        assert costs.keys() == small[state].keys()
        for case, cost in costs.items():
            if description := describe_growth(small[state][case], cost):
                found[case] = f"{case}, with {state}: {description}"
    return found


@pytest.fixture
def trial(template, redis_client, configure, monkeypatch, signal_handlers):
    # on the 20th, so that the partitions have the same sizes on each day
    month = environment.next_month(datetime.now(UTC).date())
    start = datetime(month.year, month.month, 20, 12, tzinfo=UTC)
    for name in CAPS:
        monkeypatch.setattr(name, pkgutil.resolve_name(name) // SHRINK)
    monkeypatch.setattr("web.incoming.lists.FIRST_LIMIT", 60)
    monkeypatch.setattr("web.ui.tasks.maintenance.TIME_LIMIT", -1)  # a maintenance pauses only one batch
    monkeypatch.setattr("support.system.worker.TARGETS", processes.TARGETS)
    with (
        databases.with_old_statistics(template, start) as young,
        receivers.sink() as sink,
        openid_provider.Provider("http://localhost") as provider,
    ):
        url = f"http://127.0.0.1:{sink.server_port}"
        configure(
            BROKER_URL=GIVEN["REDIS_URL"],  # the broker in memory has no confirms
            PUNCTUAL_HTTP_ALLOW_PRIVATE="on",
            PUNCTUAL_NOTIFY_WEBHOOK=url,
            PUNCTUAL_PING_URL=url,
            PUNCTUAL_WAIT_FOR_DATABASE="on",
            **connected_app.SETTINGS | provider.settings,
        )
        meter = Meter(monkeypatch)
        yield databases.Trial(
            meter=meter, app=main.create_app(), template=young, start=start, url=url, provider=provider
        )


@pytest.mark.slow
@pytest.mark.real_clock
@pytest.mark.timeout(1800)
@openid_provider.IGNORE_DEPRECATIONS
def test_only_the_listed_work_grows_with_the_stored_tasks_and_runs(trial, redis_client, caplog):
    costs = []
    for size in SIZES:
        redis_client.flushdb()
        costs.append(trial.measure(size))
    assert "failed, retrying" not in caplog.text
    grown = find_growth(*costs)
    assert grown.pop(databases.PLANTED, None), "the meter has missed a scan of all tasks"
    unlisted = [text for case, text in grown.items() if not any(is_in_row(case, row) for row in ALLOWED)]
    if unlisted:
        pytest.fail("\n\n".join([ADVICE, *unlisted]), pytrace=False)
    outdated = [row for row in ALLOWED if not any(is_in_row(case, row) for case in grown)]
    assert not outdated, "ALLOWED lists cases that no longer grow"
