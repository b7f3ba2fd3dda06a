"""The API for limits."""

import re

import pytest

from web.api.system import metrics

URL = "/api/v1/limits"


def put(client, body, name="crm"):
    return client.put(f"{URL}/{name}", json=body)


def test_a_limit_can_be_created_changed_listed_and_deleted(client):
    response = put(client, {"concurrency": 20, "per_second": 50})
    assert (response.status_code, response.json["running"], response.json["waiting"]) == (201, 0, 0)
    changed = put(client, {"concurrency": None, "per_second": 0.5})
    assert changed.status_code == 200
    assert client.get(URL).json == {"items": [changed.json]}
    assert (changed.json["name"], changed.json["per_second"], changed.json["concurrency"]) == ("crm", 0.5, None)
    assert client.delete(f"{URL}/crm").status_code == 204
    assert client.delete(f"{URL}/crm").status_code == 404
    entries = client.get("/api/v1/audit?subject=limit").json["items"]
    assert [entry["action"] for entry in entries] == ["delete", "change", "create"]


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"concurrency": 0, "per_second": None}, "concurrency"),
        ({"concurrency": 1, "per_second": 0}, "per_second"),
        ({"concurrency": 1, "per_second": "50"}, "per_second"),
        ({"concurency": 1}, "concurency"),
    ],
)
def test_an_invalid_limit_is_rejected_with_the_name_of_the_field(client, body, field):
    answer = put(client, body)
    assert (answer.status_code, [*answer.json["errors"]]) == (422, [field])


def test_an_invalid_name_of_a_limit_is_rejected(client):
    answer = put(client, {"concurrency": 1, "per_second": None}, name="-crm")
    assert (answer.status_code, [*answer.json["errors"]]) == (422, ["name"])


def test_a_task_with_an_unknown_limit_is_rejected(client, register):
    body = {"target": "debug.echo", "schedule": {"type": "now"}, "limit": "none"}
    assert [*client.post("/api/v1/tasks", json=body).json["errors"]] == ["limit"]
    many = client.post("/api/v1/tasks/bulk", json={"items": [body | {"limit": None}, body]})
    assert (many.status_code, many.json["errors"]) == (
        422,
        {"items": {"1": {"limit": ["Unknown limit 'none'. `punctual limits list` or GET /limits lists the limits."]}}},
    )
    put(client, {"concurrency": 1, "per_second": None})
    assert register(limit="crm")["limit"] == "crm"


def test_a_run_shows_that_it_waits_for_its_limit(client, register):
    put(client, {"concurrency": 1, "per_second": None})
    run = client.post(f"/api/v1/tasks/{register(limit='crm')['id']}/run").json
    assert (run["state"], run["waits_for"], run["limit"], run["limited_ms"]) == ("pending", "limit", "crm", None)
    limit = client.get(URL).json["items"][0]
    assert (limit["waiting"], limit["waiting_since"]) == (1, run["fired_at"])


def test_metrics_contain_the_runs_that_wait_for_a_limit(client, register):
    put(client, {"concurrency": 1, "per_second": None})
    client.post(f"/api/v1/tasks/{register(limit='crm')['id']}/run")
    metrics._cached_metrics.clear()
    metrics_text = client.get("/metrics").text
    assert 'punctual_limit_waiting_runs{limit="crm"} 1.0' in metrics_text
    assert re.search(r'punctual_limit_oldest_seconds{limit="crm"} \d', metrics_text)


def test_the_command_line_keeps_omitted_values_of_a_limit(client, punctual):
    for options, concurrency, per_second in (
        (["--concurrency", "20", "--per-second", "50"], 20, 50),
        (["--concurrency", "4"], 4, 50),
        (["--per-second", "0"], 4, None),
    ):
        punctual("limits", "set", "crm", *options)
        [limit] = client.get(URL).json["items"]
        assert (limit["concurrency"], limit["per_second"]) == (concurrency, per_second)
    punctual("tasks", "create", "--target", "debug.echo", "--every", "1h", "--name", "calls", "--limit", "crm")
    assert client.get("/api/v1/tasks/by-name/calls").json["limit"] == "crm"
