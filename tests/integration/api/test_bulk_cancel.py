"""Cancelling many runs at once."""

ADDRESS = "/api/v1/runs/bulk/cancel"


def states(client, task):
    return [run["state"] for run in client.get(f"/api/v1/tasks/{task['id']}/runs").json["items"]]


def test_only_the_selected_runs_are_cancelled(client, send, register):
    first, second = register(), register()
    for task in (first, first, second):
        client.post(f"/api/v1/tasks/{task['id']}/run")
    assert client.post(ADDRESS, json={}).status_code == 422
    dry = client.post(ADDRESS, json={"state": "pending", "dry_run": True}).json
    assert (dry["runs"], dry["more"], len(dry["items"])) == (3, False, 3)
    assert client.post(ADDRESS, json={"task_id": first["id"]}).json == {"runs": 2, "more": False}
    assert states(client, first) + states(client, second) == ["cancelled", "cancelled", "pending"]
    send("/runs/cancel?state=waiting")
    assert states(client, second) == ["cancelled"]


def test_a_key_cancels_only_runs_that_it_sees(client, task, run):
    key = client.post("/api/v1/keys", json={"name": "shop", "role": "operator", "labels": {"team": "shop"}}).json["key"]
    answer = client.post(ADDRESS, json={"state": "pending"}, headers={"Authorization": f"Bearer {key}"})
    assert (answer.json["runs"], states(client, task)) == (0, ["pending"])
