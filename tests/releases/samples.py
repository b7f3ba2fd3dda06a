"""Stores each kind of data in the database of a new release. Its dates are far away, so that the data stays valid."""

import json
from datetime import UTC, datetime

from celery import Celery
from support.stores import poll

import punctual.celery

YEARLY = {"type": "cron", "expression": "0 9 25 6 *", "timezone": "Europe/Berlin"}
"""Its first slot in 2090 is on a Sunday."""


def store(system, name, recurring_task):
    """Store the samples of the release `name`. Return their entries for `expected.json`."""
    copy_tasks(system, name, recurring_task)
    return {
        "deferred_call": defer_call(system, name),
        "key_with_limit": create_key_with_limit(system, name),
        "delivered_notification": deliver_notification(system),
        "task_with_calendar": create_task_with_calendar(system, name),
        "follower": run_follower(system, name),
        "task_with_skip": skip_slot(system, name),
        "task_with_timed_pause": pause_with_end(system, name),
        "task_with_versions": edit_task(system, name),
    }


def copy_tasks(system, name, recurring_task):
    """Let today's code write a copy of each active task, and a run of it."""
    for line in system.call("punctual.cli", "export", "--complete", "--state=active").splitlines():
        task = json.loads(line)
        if "target" in task and "release" not in task["labels"]:
            copy = task | {"name": f"{task['name']}-{name}", "labels": task["labels"] | {"release": name}}
            system.api.post("/tasks/import", json={"items": [copy]}).raise_for_status()
    for id_ in system.items("/tasks", label=f"release:{name}"):
        system.api.post(f"/tasks/{id_}/run").raise_for_status()
    for _ in range(2):
        system.wait_for_new_run(recurring_task, system.items("/runs"))


def defer_call(system, name):
    """Let a connected app defer a call far into the future. Return the id of its task, and the call."""
    call = {"name": "shop.remind", "args": [name], "kwargs": {"language": "français"}, "queue": "shop"}
    with Celery(broker=system.env["BROKER_URL"], set_as_current=False) as app:
        punctual.celery.connect(app, defer_after=60)
        sent = app.send_task(**call, eta=datetime(2090, 1, 1, tzinfo=UTC))
    poll(lambda: sent.id in system.items("/tasks"), within=60, every=0.3)
    return call | {"id": sent.id}


def create_key_with_limit(system, name):
    """Create an editor's key that imposes a limit on its tasks. Return the key and the name of the limit."""
    limit = f"of-key-{name}"
    system.api.put(f"/limits/{limit}", json={"concurrency": 3}).raise_for_status()
    response = system.api.post("/keys", json={"name": f"limited-{name}", "role": "editor", "limit": limit})
    return {"key": response.raise_for_status().json()["key"], "limit": limit}


def deliver_notification(system):
    """Send a test notification. Return the run that has delivered it."""
    [delivery] = system.api.post("/notifications/test").raise_for_status().json()["items"]
    path = f"/runs/{delivery['run_id']}"
    poll(lambda: system.get(path)["state"] == "succeeded", within=60, every=0.3)
    return {key: system.get(path)[key] for key in ("id", "state", "target", "finished_at")}


def create_task(system, name, purpose, **fields):
    """Create a task that starts in 2090, and return its id. Its label keeps later releases from copying it."""
    task = {
        "name": f"{purpose}-{name}",
        "labels": {"release": name},
        "target": "debug.echo",
        "schedule": YEARLY,
        "starts_at": "2090-01-01T00:00:00Z",
    }
    return system.post("/tasks", **task | fields)["id"]


def create_task_with_calendar(system, name):
    """Create a task whose calendar moves its first slot from Sunday to Thursday. Return its id."""
    calendar = f"office-{name}"
    days = {"holidays": "DE-BY", "closed": ["2090-06-23"], "open": ["2090-07-01"]}
    system.api.put(f"/calendars/{calendar}", json=days).raise_for_status()
    schedule = YEARLY | {"also": ["30 10 26 9 *"], "calendar": calendar, "on_closed": "previous"}
    return create_task(system, name, "payroll", schedule=schedule, expires=600)


def run_follower(system, name):
    """Create a chain of two tasks, and run it once. Return the id of the follower."""
    predecessor = create_task(system, name, "predecessor")
    schedule = {"type": "after", "task": predecessor}
    follower = create_task(system, name, "follower", schedule=schedule, starts_at=None)
    system.post(f"/tasks/{predecessor}/run")
    system.wait_for_new_run(follower, ())
    return follower


def skip_slot(system, name):
    """Create a task and skip its first slot. Return its id."""
    task = create_task(system, name, "skipping")
    system.post(f"/tasks/{task}/skip")
    return task


def pause_with_end(system, name):
    """Create a task and pause it until after its first slot. Return its id."""
    task = create_task(system, name, "resting")
    system.post(f"/tasks/{task}/pause", note="until the move", until="2091-01-01T00:00:00Z")
    return task


def edit_task(system, name):
    """Create a task and change it twice, so that it has two earlier versions. Return its id."""
    task = create_task(system, name, "edited", kwargs={"path": "/v1"})
    for path in ("/v2", "/v3"):
        system.api.patch(f"/tasks/{task}", json={"kwargs": {"path": path}}).raise_for_status()
    return task
