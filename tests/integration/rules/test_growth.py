"""Every chore, route and start-up check runs on an aged database, and on one ten times as large.

A case may not read more than twice the buffers, unless `scaling.md` lists it with the reason.
"""

import pkgutil
import re
from datetime import UTC, datetime
from fnmatch import fnmatchcase

import pytest
from support import openid_provider, receivers
from support.growth import databases, processes
from support.growth.meter import Meter, describe_growth
from support.stores import GIVEN, ROOT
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
    "app.tasks.bulk.MAX_BULK",
    "web.ui.runs.MAX_COUNTED",
)
"""Bounds of counts and batches. A cost that ends at one of them must reach it in the smaller database too."""

SCALING = ROOT / "docs/guides/operating/scaling.md"

ADVICE = (
    "These cases read over twice as many buffers with ten times the data. Fix them. If a constant bounds one, add it to"
    " CAPS. If the growth is inherent, list the case in scaling.md."
)


def listed_rows():
    """Return the names in each row of the table in `scaling.md`."""
    section = SCALING.read_text().partition("### Queries that grow with the database")[2].partition("\n#")[0]
    first_cells = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
    return [re.findall(r"`(.+?)`", cell) for cell in first_cells]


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
    rows = listed_rows()
    unlisted = [text for case, text in grown.items() if not any(is_in_row(case, row) for row in rows)]
    if unlisted:
        pytest.fail("\n\n".join([ADVICE, *unlisted]), pytrace=False)
    outdated = [row for row in rows if not any(is_in_row(case, row) for case in grown)]
    assert not outdated, "scaling.md lists cases that no longer grow"
