"""Every call of the API with a valid body, and the form of its errors."""

BASE = "/api/v1"
HOURLY = {"type": "interval", "every": 3600}
GOOD = {"target": "debug.echo", "schedule": HOURLY}
NOBODY = "c3640c50-442c-4ad1-93d1-763fd911a279"
CALLS = [
    ("GET", "/tasks"),
    ("POST", "/tasks"),
    ("POST", "/tasks/bulk"),
    ("POST", "/tasks/bulk/pause"),
    ("POST", "/tasks/bulk/resume"),
    ("POST", "/tasks/bulk/delete"),
    ("POST", "/tasks/import"),
    ("POST", "/tasks/search"),
    ("GET", "/tasks/by-name/x"),
    ("PUT", "/tasks/by-name/x"),
    ("PATCH", "/tasks/by-name/x"),
    ("DELETE", "/tasks/by-name/x"),
    ("GET", "/tasks/export"),
    ("GET", f"/tasks/{NOBODY}"),
    ("PATCH", f"/tasks/{NOBODY}"),
    ("DELETE", f"/tasks/{NOBODY}"),
    ("POST", f"/tasks/{NOBODY}/pause"),
    ("POST", f"/tasks/{NOBODY}/resume"),
    ("POST", f"/tasks/{NOBODY}/skip"),
    ("POST", f"/tasks/{NOBODY}/unskip"),
    ("GET", f"/tasks/{NOBODY}/versions"),
    ("POST", f"/tasks/{NOBODY}/restore"),
    ("POST", f"/tasks/{NOBODY}/run"),
    ("POST", f"/tasks/{NOBODY}/backfill"),
    ("GET", f"/tasks/{NOBODY}/upcoming"),
    ("GET", f"/tasks/{NOBODY}/runs"),
    ("GET", "/forecast"),
    ("GET", "/ids"),
    ("GET", "/incidents"),
    ("POST", f"/incidents/{NOBODY}/dismiss"),
    ("GET", "/notifications"),
    ("POST", "/notifications/test"),
    ("GET", "/runs"),
    ("GET", f"/runs/{NOBODY}"),
    ("GET", f"/runs/{NOBODY}/output"),
    ("POST", f"/runs/{NOBODY}/cancel"),
    ("POST", f"/runs/{NOBODY}/retry"),
    ("POST", "/runs/bulk/cancel"),
    ("POST", "/runs/bulk/retry"),
    ("POST", "/schedules/preview"),
    ("POST", "/schedules/days"),
    ("GET", "/targets"),
    ("GET", "/cluster"),
    ("POST", "/cluster/confirm-clock"),
    ("GET", "/stats"),
    ("GET", "/keys"),
    ("POST", "/keys"),
    ("DELETE", "/keys/nobody"),
    ("GET", "/audit"),
    ("GET", "/secrets"),
    ("GET", "/calendars"),
    ("GET", "/calendars/x"),
    ("PUT", "/calendars/x"),
    ("DELETE", "/calendars/x"),
    ("GET", "/limits"),
    ("PUT", "/limits/x"),
    ("DELETE", "/limits/x"),
    ("POST", "/sources/x/lease"),
    ("POST", "/sources/x/sync"),
    ("POST", "/sources/x/report"),
    ("POST", "/sources/x/release"),
]
"""All calls of the API. `test_api_errors` compares this list with the routes of the app."""

BODIES = {
    ("POST", "/tasks"): GOOD,
    ("POST", "/tasks/bulk"): {"items": [GOOD]},
    ("POST", "/tasks/bulk/pause"): {"q": "x"},
    ("POST", "/tasks/bulk/resume"): {"label": "k:v"},
    ("POST", "/tasks/bulk/delete"): {"target": "debug.echo"},
    ("POST", "/tasks/import"): {"items": [GOOD | {"name": "x"}]},
    ("POST", "/tasks/search"): {"name_starts": ["x"]},
    ("PUT", "/tasks/by-name/x"): GOOD,
    ("POST", "/keys"): {"name": "x", "role": "viewer"},
    ("POST", "/runs/bulk/cancel"): {"task_id": NOBODY},
    ("POST", "/runs/bulk/retry"): {"task_id": NOBODY},
    ("PUT", "/limits/x"): {"concurrency": 1, "per_second": None},
    ("POST", "/sources/x/report"): {"process": "beat"},
    ("POST", "/sources/x/lease"): {"process": "beat"},
    ("POST", "/sources/x/sync"): {"process": "beat", "version": None},
    ("PUT", "/calendars/x"): {"weekend": ["SUN"]},
    ("PATCH", f"/tasks/{NOBODY}"): {"priority": 1},
    ("POST", f"/tasks/{NOBODY}/backfill"): {"since": "2026-01-01T00:00:00Z", "until": "2026-01-02T00:00:00Z"},
    ("POST", "/schedules/preview"): {"schedule": HOURLY},
    ("POST", "/schedules/days"): {"text": "2027-12-24"},
}
QUERIES = {("GET", "/ids"): {"prefix": NOBODY}}
TAKE_JSON = [
    *BODIES,
    *(("POST", f"/tasks/{NOBODY}/{action}") for action in ("pause", "resume", "skip", "unskip", "restore", "run")),
]


def assert_error(answer, status, code):
    """Check that a response has the form of an error, with this status and code."""
    assert answer.status_code == status, answer.text
    assert answer.content_type == "application/json"
    assert answer.headers["X-Content-Type-Options"] == "nosniff"
    assert [*answer.json] == ["code", "status", "message", "errors"]
    assert (answer.json["code"], answer.json["status"]) == (code, status)
    assert answer.json["message"]
    return answer.json["errors"]
