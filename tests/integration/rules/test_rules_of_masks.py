"""A target gets the value that a mask stood for, or the request is rejected."""

import pytest

from app.broker.celery_app import celery_app
from app.tasks.history.versions import MAX_VERSIONS
from punctual.text.masks import mask
from workers.apps import remote_api

pytestmark = pytest.mark.thorough

API = "/api/v1"
MANUAL = {"type": "manual"}
INNER_SECRETS = [
    "https://example.com/?page_token=p7",
    "postgres://shop:s3cr3t@db/shop",
    "Basic YTpi",
    "X-Api-Key: s3cr3t",
    ["dump", "--token", "s3cr3t"],
]


def start(system, task, **kwargs):
    return system.call("POST", f"/tasks/{task['id']}/run", json={"kwargs": kwargs})


def received(system, run):
    system.run_for(2)
    return system.call("GET", f"/runs/{run['id']}")["result"]["kwargs"]


def refusal(client, path, body, method="POST"):
    answer = client.open(API + path, method=method, json=body)
    assert answer.status_code == 422, answer.json
    return answer.text


@pytest.mark.parametrize("value", INNER_SECRETS)
def test_the_shown_arguments_of_a_run_start_no_run_and_enter_no_task(system, client, value):
    task, other = system.create(schedule=MANUAL), system.create(schedule=MANUAL, name="other")
    start(system, task, value=value)
    shown = {"kwargs": mask({"value": value, "added": 1})}
    new = {"target": "debug.echo", "schedule": {"type": "now"}, **shown}
    for request in (
        (f"/tasks/{task['id']}/run", shown),
        (f"/tasks/{other['id']}/run", shown),
        (f"/tasks/{task['id']}", shown, "PATCH"),
        ("/tasks", new),
        ("/tasks/bulk", {"items": [new]}),
        ("/tasks/import", {"items": [new | {"name": "new"}]}),
        ("/tasks/by-name/new", new, "PUT"),
        ("/tasks/by-name/other", new, "PUT"),
    ):
        assert "hides a secret" in refusal(client, *request)


@pytest.mark.parametrize("shard_count", [2])
def test_a_new_task_does_not_get_the_mask_of_a_run_on_any_shard(system, client):
    for shard, name in enumerate(("token", "password")):
        start(system, system.create(shard=shard, schedule=MANUAL), text=f"{name}=s3cr3t")
        new = {"target": "debug.echo", "schedule": MANUAL, "kwargs": {"text": f"{name}=***"}}
        assert "hides a secret" in refusal(client, "/tasks", new)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_restricted_key_learns_nothing_about_the_runs_of_others(system, client, shard_count):
    for shard in range(shard_count):
        start(system, system.create(shard=shard, schedule=MANUAL), text="token=s3cr3t")
    labels = {"labels": {"team": "shop"}}
    key = system.call("POST", "/keys", json={"name": "shop", "role": "editor", **labels})["key"]
    new = {"target": "debug.echo", "schedule": MANUAL, "args": ["token=***"], **labels}
    headers = {"Authorization": f"Bearer {key}"}
    created = client.post(f"{API}/tasks", json=new, headers=headers)
    assert created.status_code == 201
    literal = {"kwargs": {"text": "token=***"}}
    assert client.post(f"{API}/tasks/{created.json['id']}/run", json=literal, headers=headers).status_code == 202


@pytest.mark.parametrize(("name", "value"), [("password", "{}"), ("url", "https://example.com/?token={}")])
def test_the_mask_of_a_run_is_never_filled_with_the_secret_of_its_task(system, client, name, value):
    task = system.create(schedule=MANUAL, kwargs={name: value.format("of-task")})
    own = {name: value.format("of-run")}
    run = start(system, task, **own)
    assert received(system, run) == own
    system.call("PATCH", f"/tasks/{task['id']}", json={"priority": 1})
    shown = {"kwargs": mask(own) | {"days": 3}}
    assert "different" in refusal(client, f"/tasks/{task['id']}/run", {"kwargs": mask(own)})
    assert received(system, system.call("POST", f"/runs/{run['id']}/retry", json=shown)) == own | {"days": 3}


def test_the_mask_of_a_task_stands_for_its_secret_after_a_rotation_too(system):
    task = system.create(schedule=MANUAL)
    for password in ("first", "second"):
        system.call("PATCH", f"/tasks/{task['id']}", json={"kwargs": {"password": password}})
        assert received(system, start(system, task, password="***")) == {"password": password}


def test_a_rotation_that_the_history_does_not_show_leaves_the_mask_usable(system):
    task = system.create(schedule=MANUAL, kwargs={"password": "first"})
    received(system, start(system, task, password="***"))
    system.call("PATCH", f"/tasks/{task['id']}", json={"kwargs": {"password": "second"}})
    run = remote_api.run_task.apply(kwargs={"task": task["id"], "kwargs": {"password": "***"}}).get()
    assert received(system, run) == {"password": "second"}
    for number in range(MAX_VERSIONS):
        system.call("PATCH", f"/tasks/{task['id']}", json={"name": f"name-{number}"})
    assert received(system, start(system, task, password="***")) == {"password": "second"}


def test_the_mask_of_a_task_stays_usable_after_a_run_with_another_secret(system):
    task = system.create(schedule=MANUAL, kwargs={"password": "of-task"})
    start(system, task, password="of-run")
    assert received(system, start(system, task, password="***", days=3)) == {"password": "of-task", "days": 3}


def test_a_masked_text_of_a_run_is_rejected_among_other_arguments_too(system, client):
    task = system.create(schedule=MANUAL, kwargs={"url": "/?page_token=p1"})
    start(system, task, url="/?page_token=p7")
    edited = {"kwargs": {"url": "/?page_token=***", "days": 3}}
    assert "different" in refusal(client, f"/tasks/{task['id']}/run", edited)


def test_a_mask_in_an_edited_text_of_the_task_starts_no_run(system, client):
    task = system.create(schedule=MANUAL, kwargs={"url": "https://example.com/?page=1&token=s3cr3t"})
    edited = {"kwargs": {"url": "https://example.com/?page=2&token=***"}}
    assert "hides a secret" in refusal(client, f"/tasks/{task['id']}/run", edited)


def test_a_literal_mask_that_no_run_or_task_is_shown_with_reaches_the_target(system):
    task = system.create(schedule=MANUAL)
    start(system, task, text="password=s3cr3t")
    for _ in range(2):
        assert received(system, start(system, task, text="token=***")) == {"text": "token=***"}


def test_asterisks_that_hide_nothing_reach_the_target(system):
    task = system.create(schedule=MANUAL, kwargs={"url": "https://example.com/?token=s3cr3t"})
    texts = ["***", "a\n***\nb", "Basic ***plan***", "*** done ***", "s/token=.*/token=***/", "password=******"]
    assert received(system, start(system, task, texts=texts)) == {"texts": texts}


def test_the_literal_mask_of_a_task_stays_usable_but_admits_no_other(system, client):
    task = system.create(schedule=MANUAL, kwargs={"text": "token=***"})
    assert received(system, start(system, task, text="new token=***")) == {"text": "new token=***"}
    start(system, task, url="https://example.com/?token=s3cr3t")
    both = {"kwargs": {"text": "token=***", "url": "https://example.com/?token=***"}}
    assert "hides a secret" in refusal(client, f"/tasks/{task['id']}/run", both)


@pytest.fixture
def raising_target():
    @celery_app.task(name="raise", shared=False, lazy=False)
    def raise_(text, **_):
        raise ValueError(text)

    yield raise_
    celery_app.tasks.unregister("raise")


@pytest.mark.parametrize(
    ("kwargs", "shown"),
    [
        ({"password": "Hunter2Hunter2"}, "bad *** in eu-central-1"),
        ({"env": {"DB": "postgres://shop:Hunter2Hunter2@db/shop"}}, "bad *** in eu-central-1"),
        ({"headers": {"Authorization": "Bearer Hunter2Hunter2"}}, "bad *** in eu-central-1"),
        ({"argv": ["mysql", "-pHunter2Hunter2"]}, "bad *** in eu-central-1"),
        ({"credentials": {"region": "eu-central-1", "a": "Hunter2Hunter2"}, "key": "bad"}, "bad *** in eu-central-1"),
        ({"order": "Hunter2Hunter2"}, "bad Hunter2Hunter2 in eu-central-1"),
    ],
)
def test_an_error_does_not_repeat_a_masked_argument(system, raising_target, kwargs, shown):
    system.add_worker(queues=["raising"], targets=[raising_target])
    task = system.create(target="raise", queue="raising", args=["bad Hunter2Hunter2 in eu-central-1"], kwargs=kwargs)
    [run] = system.ended(task)
    assert run["error"]["message"] == shown
    assert run["error"]["traceback"].strip().endswith(shown)
