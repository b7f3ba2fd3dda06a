"""Each wait for a silent PostgreSQL ends by itself, and a beat's watchdog does not take it for a hang."""

import math
import threading
import time
from contextlib import ExitStack

import pytest
from pydantic import SecretStr
from sqlalchemy import make_url

from app import db, errors
from app.db.engine import find_membership
from app.models import AuditEntry
from app.process import liveness
from beat.leases import Leases
from beat.status import BeatStatus
from beat.watchdog import Watchdog
from drill import tcp_proxy

pytestmark = [pytest.mark.real_clock, pytest.mark.real_timeouts]


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def new_link(database, cleanup):
    def call():
        link, url = tcp_proxy.database(database)
        cleanup.callback(link.close)
        return link, url

    return call


def write(url):
    """Use a new engine for a statement, a COPY and a commit. Return whether that succeeded."""
    engine = db.make_engine(SecretStr(url))
    entry = {"actor": "a", "actor_name": "a", "via": "api", "action": "run"}
    entry |= {"subject": "task", "subject_id": "1", "subject_name": "t"}
    try:
        liveness.mark("a chore")
        with db.session_on(engine) as session:
            db.copy_rows(session, AuditEntry.__table__, [entry | {"at": db.now(session)}])
    except errors.Unavailable:
        return False
    finally:
        engine.dispose()
        liveness.mark("finished", math.inf)
    return True


@pytest.fixture
def write_watched(redis_client, cleanup):
    """Return a function that writes to several URLs at once under a watchdog, and returns the results."""
    exits = []
    watchdog = Watchdog(BeatStatus(Leases(redis_client, 1), None), exits.append)
    watchdog.start()
    cleanup.callback(watchdog.stopping.set)

    def call(urls):
        results = dict.fromkeys(urls, "still waiting")
        threads = [threading.Thread(target=lambda url=url: results.update({url: write(url)})) for url in urls]
        for thread in threads:
            thread.start()
            watchdog.watch(thread)
        deadline = time.monotonic() + 60
        for thread in threads:
            thread.join(deadline - time.monotonic())
        assert "still waiting" not in results.values()
        assert not exits
        return list(results.values())

    return call


@pytest.mark.slow
def test_postgresql_may_fall_silent_at_any_request_of_a_new_engine(new_link, write_watched):
    counting, url = new_link()
    assert write(url)
    links = dict(new_link() for _ in range(counting.requests))
    for number, link in enumerate(links, 1):
        link.silent_from = number
    results = write_watched(links.values())
    # Later links may see no silence, because the parts of a COPY can arrive together and the farewell has no answer.
    assert results[:10] == [False] * 10


@pytest.mark.slow
def test_the_check_of_a_shard_at_the_start_ends_if_postgresql_falls_silent(new_link, configure):
    link, url = new_link()
    configure(DATABASE_URL=f"{url}?sslmode=disable")
    link.silent_from = 2  # the first statement, unless the server asks for a password
    results = []
    thread = threading.Thread(target=lambda: results.append(find_membership(0)))
    thread.start()
    thread.join(30)
    assert results == [None]


@pytest.mark.slow
@pytest.mark.parametrize(("silent_hosts", "options"), [(2, {}), (1, {"connect_timeout": "6"})])
def test_connecting_passes_over_silent_hosts(new_link, write_watched, cleanup, silent_hosts, options):
    silent, _ = new_link()
    cleanup.enter_context(silent.silent())
    working, url = new_link()
    hosts = [f"127.0.0.1:{silent.port}"] * silent_hosts + [f"127.0.0.1:{working.port}"]
    url = make_url(url)._replace(host=None, port=None).update_query_dict({"host": hosts, **options})
    assert write_watched([url.render_as_string(hide_password=False)]) == [True]
