"""A task that was read can be sent back, as a change or as a copy."""

import pytest

from punctual.testing import RecordingClient
from workers.apps import remote_api

TASKS = "/api/v1/tasks"
SECRETS = {"args": [{"token": "first-secret"}], "kwargs": {"password": "second-secret"}}


def read(client, task):
    return client.get(f"{TASKS}/{task['id']}").json


def change(client, method, body):
    return client.open(f"{TASKS}/by-name/{body['name']}", method=method, json=body)


def copy(client, way, body):
    body = body | {"name": "copy"}
    if way == "PUT":
        return change(client, way, body)
    if way == "POST":
        return client.post(TASKS, json=body)
    return client.post(f"{TASKS}/{way}", json={"items": [body]})


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_a_saved_shown_or_listed_task_can_be_sent_back(client, register, method):
    saved = register(schedule={"type": "cron", "expression": "0 9 31 * *"}, notify={"on": ["late"]}, jitter=60)
    assert saved["warnings"]
    skips = client.post(f"{TASKS}/{saved['id']}/skip").json["skips"]
    for priority, body in enumerate([saved, read(client, saved), *client.get(TASKS).json["items"]]):
        version = read(client, saved)["version"]
        answer = change(client, method, body | {"priority": priority, "version": version}).json
        stamps = {name: answer.get(name) for name in ("version", "updated_at")}
        assert answer == saved | stamps | {"priority": priority, "skips": skips}


@pytest.mark.parametrize("is_paused", [True, False])
@pytest.mark.parametrize("way", ["POST", "PUT", "bulk", "import"])
def test_a_copy_is_a_new_task_that_is_paused_if_its_original_is(client, task, way, is_paused):
    if is_paused:
        client.post(f"{TASKS}/{task['id']}/pause")
    original = read(client, task)
    answer = copy(client, way, original)
    assert answer.status_code in {200, 201}, answer.json
    copied = client.get(f"{TASKS}/by-name/copy").json
    assert copied["id"] != task["id"]
    assert (copied["state"], copied["schedule"]) == (original["state"], original["schedule"])
    assert read(client, task) == original


@pytest.mark.parametrize("wrong", [{"state": "paused"}, {"state": ["active"]}, {"state": None}, {"priorty": 1}])
def test_a_changed_state_or_an_unknown_field_is_rejected(client, task, wrong):
    body = read(client, task) | wrong
    answers = [change(client, method, body) for method in ("PUT", "PATCH")]
    answers += [copy(client, "POST", body), copy(client, "PUT", body), copy(client, "POST", body | {"id": 7})]
    assert [answer.json["errors"].keys() for answer in answers] == [wrong.keys()] * 5
    assert copy(client, "bulk", body).json["errors"]["items"]["0"].keys() == wrong.keys()


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_sending_back_a_masked_task_keeps_its_secrets(client, register, method):
    task = register(**SECRETS, notify={"webhook": "https://example.com/third-secret"})
    client.patch(f"{TASKS}/{task['id']}", json={"priority": 1})
    [version] = client.get(f"{TASKS}/{task['id']}/versions").json["items"]
    assert "-secret" not in str(version)
    answer = change(client, method, task | version["definition"]).json
    for name in ("args", "kwargs", "notify", "priority"):
        assert answer[name] == task[name]


@pytest.mark.parametrize("way", ["POST", "PUT", "bulk", "import"])
def test_a_copy_with_a_mask_is_rejected(client, task, way):
    for masked in ({"kwargs": {"password": "***"}}, {"notify": {"webhook": "https://example.com/***"}}):
        assert "hides a secret" in copy(client, way, task | masked).text


def test_the_recording_client_gives_a_copy_its_own_id():
    client = RecordingClient()
    task = client.create_task({"target": "debug.echo", "schedule": {"type": "manual"}})
    client.create_task(task | {"name": "copy"})
    assert len({each["id"] for each in client.tasks()}) == 2


@pytest.mark.thorough
@pytest.mark.parametrize("words", ["https://{}@example.com/old", "--password={} old", "--token {} old"])
def test_a_mask_inside_of_a_text_does_not_replace_its_secret(client, register, words):
    task = register(args=[words.format("first-secret").split()])
    masked = {"args": [words.format("***").replace("old", "new").split()]}
    answers = [change(client, method, task | masked) for method in ("PUT", "PATCH")]
    answers += [copy(client, way, task | masked) for way in ("POST", "PUT", "bulk")]
    answers.append(client.post(f"{TASKS}/{task['id']}/run", json=masked))
    assert [answer.status_code for answer in answers] == [422] * 6
    assert all("hides a secret" in answer.text for answer in answers)


def test_a_new_task_may_have_stars_inside_of_a_text(client, register):
    assert "warnings" not in register(args=["*** done ***", "s/token=.*/token=***/", "--token=re***al"])
    task = register(args=["--password=***"])
    assert "***" in task["warnings"][0]
    assert change(client, "PATCH", task | {"args": ["--password=***", "new"]}).status_code == 200
    assert copy(client, "POST", task).status_code == 201


def test_a_new_task_does_not_get_the_mask_with_which_a_viewer_sees_another(client, register):
    register(args=["--password=real"])
    new = {"target": "debug.echo", "args": ["--password=***"], "schedule": {"type": "manual"}}
    assert "hides a secret" in client.post(TASKS, json=new).text


def test_a_patch_of_only_read_only_fields_gets_a_warning(client, task):
    [warning] = client.patch(f"{TASKS}/{task['id']}", json={"note": "Ask Ann"}).json["warnings"]
    assert warning == "These fields are read-only, and were ignored: note."
    assert client.patch(f"{TASKS}/{task['id']}?dry_run=1", json={"note": "Ask Ann"}).json["warnings"] == [warning]
    assert remote_api.change_task.apply(kwargs={"task": task["id"], "note": "Ask Ann"}).get()["warnings"] == [warning]
    assert "warnings" not in client.patch(f"{TASKS}/{task['id']}", json={"priority": 1, "disabled_reason": None}).json


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_an_edit_with_the_masked_webhook_of_another_host_is_rejected(client, register, method):
    task = register(notify={"webhook": "https://example.com/first-secret"})
    answer = change(client, method, task | {"notify": {"webhook": "https://example.org/***"}})
    assert answer.status_code == 422
    assert "hides a secret" in answer.json["errors"]["notify"]["webhook"][0]
    assert read(client, task)["notify"] == task["notify"]


def test_a_mask_for_another_host_is_rejected_in_a_retry_and_gets_a_warning_in_an_edit(client, register):
    def call(url, token="***"):
        return {"kwargs": {"url": url, "headers": {"X-Token": token}}}

    task = register(target="http.request", **call("https://example.com/a", "first-secret"))
    path = f"{TASKS}/{task['id']}"
    run = client.post(f"{path}/run", json=call("https://example.com/b", "second-secret")).json
    retry = f"/api/v1/runs/{run['id']}/retry"
    answer = client.post(retry, json=call("https://example.org/a"))
    assert (answer.status_code, "another host" in answer.text) == (422, True)
    assert client.post(retry, json=call("https://example.com/c")).status_code == 200
    assert "another host" not in client.patch(path, json=call("https://example.com/b")).text
    assert "another host" in str(client.patch(path, json=call("https://example.org/a")).json["warnings"])


@pytest.mark.parametrize("way", ["PATCH", "PUT", "part", "dry_run", "import"])
def test_a_change_with_a_stale_version_gets_a_warning(client, task, way):
    def warnings(body):
        if way == "import":
            answer = client.post(f"{TASKS}/import", json={"items": [body]})
        elif way == "dry_run":
            answer = client.patch(f"{TASKS}/{task['id']}?dry_run=1", json=body)
        elif way == "part":
            answer = client.patch(f"{TASKS}/{task['id']}", json={"version": body["version"], "priority": 2})
        else:
            answer = change(client, way, body)
        assert answer.status_code == 200, answer.json
        return str(answer.json.get("warnings"))

    client.patch(f"{TASKS}/{task['id']}", json={"priority": 1})
    assert "If-Match" in warnings(task | {"priority": 2})
    assert read(client, task)["priority"] == (1 if way == "dry_run" else 2)
    assert "If-Match" not in warnings(read(client, task) | {"priority": 3})


def test_a_repeated_put_or_the_version_of_another_task_is_not_stale(client, register, task):
    for body in (task | {"priority": 1}, task | {"priority": 1}, register() | {"name": task["name"]}):
        answer = change(client, "PUT", body)
        assert (answer.status_code, answer.json.get("warnings")) == (200, None)


def test_a_celery_call_with_a_stale_version_gets_a_warning(task):
    call = {"task": task["id"], "version": task["version"]}
    assert "warnings" not in remote_api.change_task.apply(kwargs=call | {"priority": 1}).get()
    assert "If-Match" in remote_api.change_task.apply(kwargs=call | {"priority": 2}).get()["warnings"][0]


def test_a_mask_in_the_run_dialog_stands_for_the_secret_of_the_task(client, register, send):
    task = register(schedule={"type": "manual"}, kwargs={"password": "first-secret"})
    for kwargs in ({"password": "second-secret"}, {"url": "/items?token=p7"}):
        client.post(f"{TASKS}/{task['id']}/run", json={"kwargs": kwargs})
    form = {"what": "celery", "target": task["target"]}
    send(f"/tasks/{task['id']}/run", **form, kwargs='{"url": "/items?token=***"}')
    address = send(f"/tasks/{task['id']}/run", **form, kwargs='{"password": "***"}').location
    assert client.get(f"/api/v1{address}").json["kwargs"] == {"password": "first-secret"}
    assert len(client.get(f"{TASKS}/{task['id']}/runs").json["items"]) == 3
