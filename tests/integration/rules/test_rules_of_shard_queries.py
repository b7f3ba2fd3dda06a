"""Every route is called on two shards, and each of its queries is examined. New routes are included by themselves."""

import re
import traceback
from collections import defaultdict
from contextlib import contextmanager

import flask
import pytest
from sqlalchemy import Engine, event, text
from support.browsing import token
from support.callers import KEY, signed_in
from support.chains import after
from support.routes import address_of, all_routes, sign_in
from support.shards import key_for
from support.stores import ROOT

from app.shards import sessions
from web.access import auth
from web.incoming import lists

pytestmark = pytest.mark.parametrize("shard_count", [2])

DAILY = {"type": "cron", "expression": "0 9 * * *", "calendar": "office"}
COMMON = {"labels": {"team": "a"}, "limit": "crm"}

READS_TASKS = re.compile(r"\b(FROM|JOIN)\s+(tasks|runs|incidents|durations|rollups|audit)\b")
WRITES = re.compile(r"\b(INSERT|UPDATE|DELETE|SHARE)\b")

ONE_SHARD_AT_A_TIME = {"in_one", "ask_in", "of_row"}
"""The functions whose callers combine the results of the shards."""

MAX_REMOTE_SCANS = 20
"""It is less than the number of tasks in each shard, and than the rows of a page."""


@pytest.fixture(autouse=True)
def _patient_lists(monkeypatch):
    """These tests execute each query several times."""
    monkeypatch.setattr(lists, "FIRST_LIMIT", 60)


def populate(system, app):
    """Give each shard tasks that have everything in common with those of the other one. Return their restricted key."""
    system.call("PUT", "/calendars/office", json={"weekend": []})
    system.call("PUT", "/limits/crm", json={"concurrency": 50})
    key = system.post("/keys", name="team", role="editor", labels=COMMON["labels"])["key"]
    system.client, administrator = signed_in(app, key), system.client
    for shard in (0, 1):
        first = system.create(shard, name=f"first {shard}", schedule=DAILY, **COMMON)
        system.create(shard + 1, name=f"second {shard}", schedule=after(f"first {shard}"), **COMMON)
        system.create(shard, name=f"third {shard}", schedule=after(f"second {shard}"), **COMMON)
        failing = system.create(shard, name=f"failing {shard}", target="debug.fail", schedule=DAILY, **COMMON)
        for task in (first, failing):
            system.post(f"/tasks/{task['id']}/run")
    system.client = administrator
    system.run_for(6)
    for shard in (0, 1):  # these stay open
        system.post(f"/tasks/{system.get(f'/tasks/by-name/first {shard}')['id']}/run")
    return key


def requests_about(app, subject):
    """Yield the method and the address of each route whose arguments are in `subject`."""
    for method, rule in all_routes(app):
        if auth.RULES[rule.endpoint] and (address := address_of(rule, subject)):
            yield method, address


@contextmanager
def examining(examine):
    """Call `examine` before each query about tasks that a request executes. It gets a function that runs SQL."""

    def before(connection, _cursor, statement, parameters, _context, is_many):
        if not flask.has_request_context() or is_many or WRITES.search(statement) or not READS_TASKS.search(statement):
            return
        driver = connection.connection.driver_connection
        with driver.transaction(force_rollback=True):
            [(path,)] = driver.execute("SHOW search_path")
            examine(driver.execute, statement, parameters, is_everywhere=path.startswith("punctual_everywhere"))

    event.listen(Engine, "before_cursor_execute", before)
    try:
        yield
    finally:
        event.remove(Engine, "before_cursor_execute", before)


def callers():
    """Return the functions that have led to a query, as `path:name`, the innermost first."""
    frames = [(frame.f_code.co_filename, frame.f_code.co_name) for frame, _ in traceback.walk_stack(None)]
    own = [(path.removeprefix(f"{ROOT}/"), name) for path, name in frames]
    return [f"{path}:{name}" for path, name in own if re.match(r"(app|web)/(?!db/)", path)]


def call_every_route(system, client, app):
    """Call the routes for each task whose name ends in 0. Changes follow the reading, and deletions come last."""
    form = {"csrf_token": token(client.get("/tasks/new").text)}
    period = {"since": system.clock.at(-3 * 86_400), "until": system.clock.at(0)}
    requests = {}
    for name in ("first 0", "second 0", "third 0", "failing 0"):
        task = system.get(f"/tasks/by-name/{name}")
        subject = {"task_id": task["id"], "run_id": system.runs(task)[0]["id"], "name": "office"}
        requests |= dict.fromkeys(requests_about(app, subject), task)
    for method, address in sorted(requests, key=lambda each: ("delete" in str(each).lower(), each[0] != "GET")):
        if method == "GET":
            assert client.get(address).status_code < 500, address
        elif address.startswith("/api/"):
            body = {"schedule": requests[method, address]["schedule"]} if method == "PATCH" else {}
            client.open(address, method=method, json=period if address.endswith("backfill") else body)
        elif address != "/sign-out":
            client.open(address, method=method, data=form)


@pytest.mark.slow
def test_no_query_of_a_request_overlooks_the_other_shards(system, app):
    partial_queries = set()

    def compare(execute, statement, parameters, is_everywhere):
        stack = callers()
        if is_everywhere or ONE_SHARD_AT_A_TIME & {each.partition(":")[2] for each in stack}:
            return
        here = sorted(map(repr, execute(statement, parameters or None)))
        execute(sessions._WIDEN)
        if here != sorted(map(repr, execute(statement, parameters or None))):
            partial_queries.add(" < ".join(stack[:2]))

    with examining(compare):
        populate(system, app)
        call_every_route(system, sign_in(app, KEY), app)
    advice = "All shards give these queries another result than their own. Mark them with shards.reads_everywhere"
    assert not partial_queries, "\n".join([advice, *sorted(partial_queries)])


def count_remote_scans(plan):
    """Return the most repetitions of one scan in another shard."""
    own = plan["Actual Loops"] if plan["Node Type"].endswith("Foreign Scan") else 0
    return max([own, *map(count_remote_scans, plan.get("Plans", ()))])


def disable_autovacuum():
    """Keep the statistics, and so the plans, from changing. Both databases are dropped after the test."""
    tables = text("SELECT relname FROM pg_class WHERE relnamespace = to_regnamespace('public') AND relkind = 'r'")
    for shard in (0, 1):
        with sessions.transaction(shard) as session:
            for table in session.scalars(tables).all():
                session.execute(text(f'ALTER TABLE public."{table}" SET (autovacuum_enabled = false)'))


@pytest.mark.slow
def test_no_list_asks_another_shard_once_for_each_task(system, app):
    disable_autovacuum()
    key = populate(system, app)
    for shard in (0, 1):
        failing = {"target": "debug.fail", "schedule": {"type": "now"}, "labels": COMMON["labels"]}
        following = failing | {"schedule": after(f"first {shard}")}
        items = [failing, following] * (MAX_REMOTE_SCANS + 5)
        system.call("POST", "/tasks/bulk", json={"items": items}, headers=key_for(shard))
    system.run_for(6)
    for shard in (0, 1):
        with sessions.transaction(shard) as session:
            session.execute(text("ANALYZE tasks, task_terms, runs, incidents, durations, targets"))
    scans = defaultdict(int)

    def explain(execute, statement, parameters, is_everywhere):
        if is_everywhere:
            [([explained],)] = execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {statement}", parameters or None)
            caller = " < ".join(callers()[:2])
            scans[caller] = max(scans[caller], count_remote_scans(explained["Plan"]))

    [cause] = {incident["cause"] for incident in system.get("/incidents")["items"]}
    task = system.get("/tasks/by-name/failing 0")
    subject = {"task_id": task["id"], "run_id": system.runs(task)[0]["id"], "name": "office"}
    addresses = [address for method, address in requests_about(app, subject) if method == "GET"]
    filtered = [(address, {"cause": cause}) for address in ("/runs", "/tasks", "/api/v1/incidents")]
    filtered += [(address, {"state": "failed"}) for address in ("/runs", "/api/v1/runs")]
    for client in (sign_in(app, KEY), sign_in(app, key)):
        with examining(explain):
            for address, query in [*((address, {}) for address in addresses), *filtered]:
                assert client.get(address, query_string=query).status_code < 500, address
    assert len(scans) > 20
    too_many = [f"{count} by {caller}" for caller, count in scans.items() if count > MAX_REMOTE_SCANS]
    assert not too_many, "\n".join(["Use shards.ask_each or shards.ask_by_task for these remote scans", *too_many])


@pytest.mark.slow
def test_a_restricted_key_pages_through_its_runs_of_both_shards(system, app):
    key = system.post("/keys", name="team", role="viewer", labels={"team": "a"})["key"]
    for shard, team in [(0, "a"), (1, "a"), (1, "b"), (1, "a"), (1, "a"), (0, "b"), (0, "a"), (0, "a"), (1, "a")]:
        system.create(shard, labels={"team": team}, args=[team])
        system.run_for(shard)
    expected = [run["id"] for run in system.get("/runs")["items"] if run["result"]["args"] == ["a"]]
    client, listed, cursor = signed_in(app, key), [], ""
    while cursor is not None:
        page = client.get("/api/v1/runs", query_string={"limit": 2, "after": cursor}).json
        listed, cursor = listed + [run["id"] for run in page["items"]], page["next"]
    assert (len(listed), listed) == (7, expected)


@pytest.mark.slow
def test_each_shard_finds_its_own_last_finished_tasks(system, app):
    key = system.post("/keys", name="team", role="viewer", labels={"team": "a"})["key"]
    for shard, team in [(0, "a"), (1, "a"), (1, "b")]:
        system.create(shard, name=f"{team}{shard}", schedule={"type": "now"}, labels={"team": team})
    system.run_for(6)
    scopes = set()

    def note_scope(*_, is_everywhere):
        if "app/queries/finished.py:last_finished" in callers():
            scopes.add(is_everywhere)

    for reader, expected in [(KEY, {"a0", "a1", "b1"}), (key, {"a0", "a1"})]:
        with examining(note_scope):
            page = sign_in(app, reader).get("/tasks").text
        line = page.partition("Last finished:")[2].partition("</p>")[0]
        assert set(re.findall(r">([^<]+)</a>", line)) == expected
    assert scopes == {False}


@pytest.mark.parametrize("path", ["/runs", "/audit"])
def test_a_list_of_a_large_table_takes_one_page_from_each_shard(system, app, path):
    populate(system, app)
    whole = [item["id"] for item in system.get(path, limit=100)["items"]]
    search_paths = []

    def note(connection, cursor, statement, *_):
        if READS_TASKS.search(statement):
            search_paths.append(cursor.connection.execute("SHOW search_path").fetchone()[0])

    event.listen(Engine, "before_cursor_execute", note)
    try:
        pages = [system.get(path, limit=3)]
        while pages[-1]["next"]:
            pages.append(system.get(path, limit=3, after=pages[-1]["next"]))
    finally:
        event.remove(Engine, "before_cursor_execute", note)
    assert [item["id"] for page in pages for item in page["items"]] == whole
    assert len(pages) > 2
    assert not [each for each in search_paths if "punctual_everywhere" in each]
