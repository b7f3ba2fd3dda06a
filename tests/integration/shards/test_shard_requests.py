"""The API and the pages show two shards as one system."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from support import chains
from support.callers import signed_in
from support.shards import clear_caches, create_in, key_for, post_task, shard_of

from app import db, shards
from app.access import audit_log
from punctual.cli.commands import audit_chain
from web.access import auth, routes

TASKS = "/api/v1/tasks"
HOURLY = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}

pytestmark = pytest.mark.usefixtures("two")


def names(client, query=""):
    return [task["name"] for task in client.get(f"{TASKS}?{query}").json["items"]]


def at_once(app, calls):
    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(lambda call: call(signed_in(app)), calls))


def test_pages_of_a_list_have_each_task_once_and_in_order(client):
    for number in range(7):
        create_in(client, number % 2, name=f"report {number}")
    listed, after = [], ""
    while after is not None:
        page = client.get(f"{TASKS}?limit=2&after={after}").json
        listed, after = listed + [task["name"] for task in page["items"]], page["next"]
    assert listed == [f"report {number}" for number in reversed(range(7))]
    assert names(client, "q=ort 3") == ["report 3"]


def test_a_task_and_its_run_are_found_by_id_and_by_name(client):
    task = create_in(client, 1, name="far")
    run = client.post(f"{TASKS}/{task['id']}/run").json
    assert client.get(f"{TASKS}/by-name/far").json["id"] == task["id"]
    assert client.get(f"/api/v1/runs/{run['id']}/output").status_code == 200
    assert client.get(f"/api/v1/ids?prefix={run['id'][:8]}").json["items"][0]["id"] == run["id"]
    assert client.post(f"/api/v1/runs/{run['id']}/cancel").json["state"] == "cancelled"
    assert client.delete(f"{TASKS}/by-name/far").status_code == 204


def test_simultaneous_requests_for_one_name_create_one_task(app):
    calls = [lambda client, shard=number % 2: post_task(client, shard, name="only") for number in range(8)]
    assert sorted(answer.status_code for answer in at_once(app, calls)) == [201] + [409] * 7


def test_simultaneous_puts_of_one_name_all_succeed(app):
    answers = at_once(app, [lambda client: client.put(f"{TASKS}/by-name/only", json=HOURLY)] * 6)
    assert sorted(answer.status_code for answer in answers) == [200] * 5 + [201]


def test_no_change_gives_a_task_the_name_of_one_in_another_shard(client):
    deleted = create_in(client, 1, name="taken")
    client.delete(f"{TASKS}/{deleted['id']}")
    create_in(client, 0, name="taken")
    other = create_in(client, 1, name="other")
    assert client.patch(f"{TASKS}/{other['id']}", json={"name": "taken"}).status_code == 409
    assert client.post(f"{TASKS}/{deleted['id']}/restore").status_code == 409
    items = [HOURLY | {"name": "free"}, HOURLY | {"name": "taken"}]
    refused = client.post(f"{TASKS}/bulk", json={"items": items}, headers=key_for(1))
    assert list(refused.json["errors"]["items"]) == ["1"]
    assert sorted(names(client)) == ["other", "taken"]


def test_a_repeated_request_gets_its_first_response(client):
    headers = key_for(1)
    answers = [client.post(TASKS, json=HOURLY, headers=headers).json["id"] for _ in range(4)]
    assert len(set(answers)) == len(names(client)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("shard", [0, 1])
def test_a_repeated_put_finds_its_response_after_the_task_was_deleted(client, shard):
    task = create_in(client, shard, name="gone")
    headers, body = key_for(0), HOURLY | {"description": "new"}
    first = client.put(f"{TASKS}/by-name/gone", json=body, headers=headers)
    client.delete(f"{TASKS}/{task['id']}")
    assert client.put(f"{TASKS}/by-name/gone", json=body, headers=headers).json == first.json
    assert names(client) == []


def test_changes_by_filter_reach_both_shards(client):
    for shard in (0, 1):
        task = create_in(client, shard, labels={"team": "a"})
        client.post(f"{TASKS}/{task['id']}/run")
    create_in(client, 1, name="spared")
    chosen = {"label": ["team:a"]}
    assert client.post(f"{TASKS}/bulk/pause?dry_run=true", json=chosen).json["total"] == 2
    assert client.post("/api/v1/runs/bulk/cancel", json={"state": "pending"}).json["runs"] == 2
    for action in ("pause", "resume", "delete"):
        answer = client.post(f"{TASKS}/bulk/{action}", json=chosen, headers=key_for(1))
        assert answer.json == {"tasks": 2, "more": False}
    assert names(client) == ["spared"]


@pytest.mark.slow
def test_failed_runs_of_both_shards_are_retried(client):
    for shard in (0, 1):
        task = create_in(client, shard, retry={"max_attempts": 1})
        with shards.on(shard):
            chains.fail(chains.start(client, task))
    assert client.post("/api/v1/runs/bulk/retry?dry_run=true", json={"state": "failed"}).json["runs"] == 2
    assert client.post("/api/v1/runs/bulk/retry", json={"state": "failed"}).json["runs"] == 2
    assert {run["state"] for run in client.get("/api/v1/runs").json["items"]} == {"retrying"}


def test_a_key_sees_its_tasks_in_both_shards_and_keeps_its_maximum(app, client, make_key):
    own = signed_in(app, make_key("editor", labels={"team": "a"}, max_tasks=2)["key"])
    create_in(client, 1, name="hidden")
    for shard in (0, 1):
        create_in(own, shard, name=f"own {shard}", labels={"team": "a"})
    assert names(own) == ["own 1", "own 0"]
    assert [post_task(own, shard, labels={"team": "a"}).status_code for shard in (0, 1)] == [403, 403]


def test_the_audit_log_is_in_order_and_its_chains_are_checked(client):
    for number in range(4):
        create_in(client, 1 - number % 2, name=str(number))
    for shard in (0, 1):
        with shards.on(shard):
            db.run_in_transaction(audit_log.seal)
    entries = client.get("/api/v1/audit").json["items"]
    assert [entry["subject_name"] for entry in entries] == ["3", "2", "1", "0"]
    verdict = audit_chain.check(entries, datetime.now(UTC))
    assert (verdict.good, verdict.broken) == (4, None)
    assert audit_chain.check(entries[:-1], datetime.now(UTC)).broken.reason == "in shard 1, the entry is missing"


def test_an_import_changes_creates_and_prunes_in_both_shards(client):
    for shard in (0, 1):
        create_in(client, shard, name=f"kept {shard}", labels={"owner": "app"})
        create_in(client, shard, name=f"old {shard}", labels={"owner": "app"})
    items = [HOURLY | {"name": name, "description": "new"} for name in ("kept 0", "kept 1", "added")]
    body = {"items": items, "owner": "app", "prune": True}
    planned = client.post(f"{TASKS}/import?dry_run=true", json=body).json
    assert len(names(client)) == 4
    assert client.post(f"{TASKS}/import", json=body).json == planned
    assert (planned["created"], sorted(planned["deleted"])) == (["added"], ["old 0", "old 1"])
    assert {(task["name"], task["description"]) for task in client.get(TASKS).json["items"]} == {
        (item["name"], "new") for item in items
    }
    assert len(client.get(f"{TASKS}/export").text.splitlines()) == 3


def test_an_import_adopts_tasks_in_both_shards(client):
    ids = {create_in(client, shard, name=f"task {shard}")["id"] for shard in (0, 1)}
    items = [HOURLY | {"name": f"task {shard}", "adopt": True} for shard in (0, 1)]
    assert client.post(f"{TASKS}/import", json={"items": items, "owner": "app"}).status_code == 200
    assert {task["id"] for task in client.get(f"{TASKS}?label=owner:app").json["items"]} == ids


def test_an_import_counts_the_tasks_of_its_key_in_all_shards_and_prunes_first(app, make_key):
    own = signed_in(app, make_key("editor", max_tasks=2)["key"])
    for name in "ab":
        create_in(own, 1, name=name, labels={"owner": "app"})
    body = {"items": [HOURLY | {"name": name} for name in "cd"], "owner": "app"}
    assert own.post(f"{TASKS}/import?dry_run=true", json=body).status_code == 403
    assert own.post(f"{TASKS}/import", json=body | {"prune": True}).status_code == 200
    assert sorted(names(own)) == ["c", "d"]


def test_a_key_far_from_its_maximum_needs_no_further_shard(app, make_key, two):
    own = signed_in(app, make_key("editor")["key"])
    with two.stopped(1):
        create_in(own, 0)


@pytest.mark.slow
def test_the_replicas_of_an_app_can_import_at_once(app):
    body = {"items": [HOURLY | {"name": "a"}], "owner": "app"}
    answers = at_once(app, [lambda client: client.post(f"{TASKS}/import", json=body, headers=key_for(0))] * 10)
    assert sorted(answer.json.get("created", "refused") for answer in answers) == [[]] * 9 + [["a"]]


def test_an_import_with_an_error_changes_no_shard(client):
    tasks = [create_in(client, shard, name=f"task {shard}") for shard in (0, 1)]
    items = [HOURLY | {"name": "task 0", "description": "new"}, HOURLY | {"name": "task 1", "target": "unknown"}]
    refused = client.post(f"{TASKS}/import", json={"items": items, "calendars": [{"name": "office"}]})
    assert (refused.status_code, list(refused.json["errors"]["items"])) == (422, ["1"])
    assert [client.get(f"{TASKS}/{task['id']}").json["version"] for task in tasks] == [1, 1]
    assert client.get("/api/v1/calendars").json["items"] == []


def addresses_to_read(app, task, run):
    values = {"task_id": task["id"], "run_id": run["id"], "name": "office"}
    adapter = app.url_map.bind("localhost")
    for rule in app.url_map.iter_rules():
        if "GET" in rule.methods and auth.RULES[rule.endpoint] and rule.arguments <= values.keys():
            yield adapter.build(rule.endpoint, {name: values[name] for name in rule.arguments})


@pytest.mark.slow
def test_every_page_and_list_opens_and_none_is_partial_while_a_shard_is_down(app, client, browser, two):
    client.put("/api/v1/calendars/office", json={})
    task = create_in(client, 1, name="office")
    run = client.post(f"{TASKS}/{task['id']}/run").json
    browser.environ_base |= client.environ_base
    left_out = {"/api/v1/ids", "/week", "/manual"}  # they need a parameter, or redirect
    addresses = [each for each in addresses_to_read(app, task, run) if each not in left_out]
    assert len(addresses) > 40
    assert {each: code for each in addresses if (code := browser.get(each).status_code) != 200} == {}
    with two.stopped(1):
        codes = {each: browser.get(each).status_code for each in addresses}
    assert {each: code for each, code in codes.items() if code != 503} == {"/api/v1/secrets": 200, "/api/v1/keys": 200}


@pytest.mark.slow
@pytest.mark.parametrize("down", [0, 1])
def test_requests_about_tasks_of_other_shards_work_while_one_is_down(client, two, down):
    lost, task = create_in(client, down), create_in(client, 1 - down)
    with two.stopped(down):
        run = client.post(f"{TASKS}/{task['id']}/run").json
        assert client.get(f"/api/v1/runs/{run['id']}").status_code == 200
        assert client.patch(f"{TASKS}/{task['id']}", json={"description": "new"}).status_code == 200
        for _ in range(10):
            clear_caches()  # as in a web that has not noticed the failure yet
            assert shard_of(client.post(TASKS, json=HOURLY).json) == 1 - down
        refused = [
            client.get(f"{TASKS}/{lost['id']}"),
            post_task(client, 1 - down, name="new"),
            client.post(f"{TASKS}/bulk/pause", json={"target": "debug.echo"}),
            client.post(f"{TASKS}/import", json={"items": [HOURLY | {"name": "new"}]}),
        ]
        assert client.get("/readyz?store=database").status_code == 200
        assert client.get("/readyz").json["errors"] == {"database": [f"Shard {down} does not answer."]}
        assert f'punctual_shard_up{{shard="{down}"}} 0.0' in client.get("/metrics").text
    for answer in refused:
        assert answer.status_code == 503
        assert answer.json["message"].startswith(f"Shard {down} does not answer. ")
    assert {task["state"] for task in client.get(TASKS).json["items"]} == {"active"}


def test_buttons_of_the_pages_reach_both_shards(client, send):
    ids = [create_in(client, shard)["id"] for shard in (0, 1)]

    def states():
        return {task["state"] for task in client.get(TASKS).json["items"]}

    send("/tasks/pause-all", note="moving")
    assert states() == {"paused"}
    send("/tasks/resume-all?maintenance=moving")
    assert states() == {"active"}
    send("/tasks/selection", action="run", task=ids, once="a")
    send("/runs/cancel?target=debug.echo")
    assert [run["state"] for run in client.get("/api/v1/runs").json["items"]] == ["cancelled"] * 2
    send("/tasks/selection", action="delete", task=ids)
    assert states() == set()
    send("/tasks/deleted", task=ids)
    assert states() == {"active"}


def test_each_endpoint_that_may_write_has_a_shard(app):
    choose_by_themselves = {
        *("ui.cancel_runs", "ui.change_selected_tasks", "ui.dismiss_cause", "ui.pause_all", "ui.restore_tasks"),
        *("ui.resume_all", "ui.sign_in", "ui.sign_out", "schedules.preview", "schedules.read_days", "tasks.search"),
    }
    unlisted = {
        rule.endpoint
        for rule in app.url_map.iter_rules()
        if rule.methods - {"GET", "HEAD", "OPTIONS"}
        and not rule.arguments & {"task_id", "run_id", "incident_id"}
        and "/by-name/" not in rule.rule
    }
    assert unlisted == routes.IN_FIRST | routes.IN_ANY | routes.SENDING_TESTS | choose_by_themselves


def test_the_schedule_of_an_app_takes_over_and_changes_tasks_in_each_shard(client, browser):
    imported = [create_in(client, shard, name=f"report {shard}") for shard in (0, 1)]
    source, process = "/api/v1/sources/shop-beat", {"process": "beat"}
    task = {"schedule": HOURLY["schedule"], "args": [1]}
    entries = [
        {"key": name, "name": name, "target": "debug.echo", "task": task, "digest": "d"} for name in names(client)
    ]
    client.post(f"{source}/lease", json=process)

    new = entries[0] | {"key": "new", "name": "new"}
    synced = client.post(f"{source}/sync", json=process | {"version": None, "entries": [*entries, new]}).json

    assert (len(synced["entries"]), synced["problems"]) == (3, {})
    assert [client.get(f"{TASKS}/{each['id']}").json["args"] for each in imported] == [[1], [1]]
    assert "Managed by the app shop-beat" in browser.get(f"/tasks/{imported[1]['id']}").text
    client.post(f"{source}/sync", json=process | {"version": synced["version"], "removed": ["report 1"]})
    client.post(f"{source}/release", json={})
    assert sorted(names(client, "state=paused")) == sorted(names(client)) == ["new", "report 0"]


@pytest.mark.slow
@pytest.mark.parametrize("without_worker", [0, 1])
def test_a_listed_target_is_known_in_a_shard_whose_worker_has_not_started(client, two, without_worker):
    two.execute(without_worker, "DELETE FROM targets")
    two.execute(1 - without_worker, "UPDATE targets SET parameters = '[]'")
    assert [target["name"] for target in client.get("/api/v1/targets").json["items"]] == ["debug.echo"]
    create_in(client, without_worker, name="early")
    assert list(post_task(client, without_worker, kwargs={"extra": 1}).json["errors"]) == ["kwargs"]
    assert "Unknown target" in post_task(client, without_worker, target="debug.ech").json["errors"]["target"][0]
    items = [HOURLY | {"name": name, "description": "new"} for name in ("early", "imported")]
    assert client.post(f"{TASKS}/import", json={"items": items}).json["created"] == ["imported"]
    two.execute(1 - without_worker, "UPDATE targets SET name = 'backup', own_time_limit = 7200")
    assert create_in(client, without_worker, target="backup")["timeout"] == 7200
