"""A task that was read can be sent back, as a change or as a copy."""

import pytest

from punctual.testing import RecordingClient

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
        answer = change(client, method, body | {"priority": priority}).json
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
    assert "warnings" not in register(args=["*** done ***", "s/token=.*/token=***/", "--password=re***al"])
    task = register(args=["--password=***"])
    assert "***" in task["warnings"][0]
    assert change(client, "PATCH", task | {"args": ["--password=***", "new"]}).status_code == 200
    assert copy(client, "POST", task).status_code == 201


def test_a_patch_of_only_read_only_fields_gets_a_warning(client, task):
    [warning] = client.patch(f"{TASKS}/{task['id']}", json={"note": "Ask Ann"}).json["warnings"]
    assert warning == "These fields are read-only, and were ignored: note."
    assert "warnings" not in client.patch(f"{TASKS}/{task['id']}", json={"priority": 1, "disabled_reason": None}).json
