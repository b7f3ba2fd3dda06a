"""Stores each kind of data in the database of a new release. Its dates are far away, so that the data stays valid."""

import json
from datetime import UTC, datetime, timedelta

from celery import Celery
from support.stores import poll

import punctual.celery
from deploy.server.backups import backup
from releases import shop
from releases.system import System

YEARLY = {"type": "cron", "expression": "0 9 25 6 *", "timezone": "Europe/Berlin"}
"""Its first slot in 2090 is on a Sunday."""

MANUAL = {"schedule": {"type": "manual"}, "starts_at": None}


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
        "manual_task": run_manual_task(system, name),
        "source": follow_app(system, name),
        "working_day": create_task_on_working_day(system, name),
        "moved_slot": run_moved_slot(system, name),
        "waiting_outcomes": leave_outcomes_waiting(system, name),
        "task_with_reminder": fail_with_reminder(system, name),
        "disabled_and_paused": pause_disabled_entry(system, name),
        "shifted_placeholder": run_shifted_placeholder(system, name),
        "omitted_header": create_task_without_header(system, name),
        "jittered_day": create_jittered_task(system, name),
        "wait": run_wait(system, name),
        "reporting_task": run_reporting_task(system, name),
        "fixed_delay": run_fixed_delay(system, name),
        "machine": run_on_machine(system, name),
        "call": run_call(system, name),
        "repeated_run": repeat_run(system, name),
        "system_incident": break_module(system, name),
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


def run_manual_task(system, name):
    """Create a manual task, and run it with other arguments. Return the ids of both."""
    task = create_task(system, name, "by-hand", kwargs={"order": 0}, **MANUAL)
    run = system.post(f"/tasks/{task}/run", kwargs={"order": 42})
    system.wait_for_new_run(task, ())
    return {"task": task, "run": run["id"]}


def follow_app(system, name):
    """Copy the schedule of an app, and set `retry` of one entry in Punctual. Return the source and its tasks."""
    source = f"shop-{name}"
    with shop.following_beat(system, name, disables=False):
        poll(lambda: len(system.items("/tasks", label=f"owner:{source}")) == 3, within=60, every=0.3)
    tasks = system.items("/tasks", label=f"owner:{source}")
    ids = {task["name"]: id_ for id_, task in tasks.items()}
    for id_, task in tasks.items():
        system.api.patch(f"/tasks/{id_}", json={"labels": task["labels"] | {"release": name}}).raise_for_status()
    system.api.patch(f"/tasks/{ids[f'entry-tuned-{name}']}", json={"retry": {"max_attempts": 3}}).raise_for_status()
    with shop.following_beat(system, name):
        poll(lambda: system.items("/tasks", label=f"owner:{source}", state="paused"), within=60, every=0.3)
    return {"name": source, "tasks": ids}


def create_task_on_working_day(system, name):
    """Create a task for the third working day of the banks. Return its id and its calendar."""
    calendar = f"banks-{name}"
    system.api.put(f"/calendars/{calendar}", json={"holidays": "AT", "categories": ["bank"]}).raise_for_status()
    schedule = YEARLY | {"expression": "0 6 * * *", "calendar": calendar, "working_day": 3}
    return {"task": create_task(system, name, "closing", schedule=schedule), "calendar": calendar}


def run_moved_slot(system, name):
    """Let a slot run a day early, and then open its day. Return the task, the run and the calendar."""
    calendar = f"moved-{name}"
    planned = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1, seconds=10)
    system.api.put(f"/calendars/{calendar}", json={"weekend": [], "closed": [str(planned.date())]}).raise_for_status()
    rule = {"type": "rrule", "rule": "FREQ=YEARLY;INTERVAL=64", "starts": planned.isoformat(), "timezone": "UTC"}
    schedule = rule | {"calendar": calendar, "on_closed": "previous"}
    task = create_task(system, name, "moved", schedule=schedule, starts_at=None)
    system.wait_for_new_run(task, ())
    system.api.put(f"/calendars/{calendar}", json={"weekend": []}).raise_for_status()
    [run] = system.items(f"/tasks/{task}/runs")
    return {"task": task, "run": run, "calendar": calendar}


def leave_outcomes_waiting(system, name):
    """Run a task three times while the queue of its follower has no worker. Return both tasks and these runs."""
    predecessor = create_task(system, name, "producer", **MANUAL)
    schedule = {"type": "after", "task": predecessor}
    follower = create_task(system, name, "consumer", schedule=schedule, starts_at=None, queue="nobody")
    causes = []
    for _ in range(3):
        run = system.post(f"/tasks/{predecessor}/run")
        system.wait_for_new_run(predecessor, causes)
        causes.append(run["id"])
    poll(lambda: len(system.items(f"/tasks/{follower}/runs")) == 3, within=60, every=0.3)
    return {"predecessor": predecessor, "follower": follower, "causes": causes}


def fail_with_reminder(system, name):
    """Let a task with `remind_after` fail, so that its incident stays open. Return its id."""
    task = create_task(system, name, "reminding", target="debug.fail", notify={"remind_after": 14_400}, **MANUAL)
    system.post(f"/tasks/{task}/run")
    poll(lambda: system.items("/incidents", open=1, task_id=task), within=60, every=0.3)
    return task


def pause_disabled_entry(system: System, name: str) -> str:
    """Pause the disabled entry of a second app, so that the first app's stays only disabled. Return its task's id."""
    source = follow_app(system, f"paused-{name}")
    task: str = source["tasks"][f"entry-disabled-paused-{name}"]
    system.post(f"/tasks/{task}/pause", note="until the audit")
    return task


def run_shifted_placeholder(system: System, name: str) -> str:
    """Create a command that prints the day before its slot, and run it once. Return its id."""
    argv = ["echo", "{{scheduled_for-1d:%Y-%m-%d}}"]
    task: str = create_task(system, name, "yesterday", target="shell.run", kwargs={"argv": argv})
    system.post(f"/tasks/{task}/run")
    system.wait_for_new_run(task, ())
    return task


def create_task_without_header(system, name):
    """Create an HTTP task that omits a default header. Return its id."""
    kwargs = {"url": "https://example.com/ping", "method": "POST", "headers": {"Idempotency-Key": None}}
    return create_task(system, name, "no-key", target="http.request", kwargs=kwargs)


def create_jittered_task(system, name):
    """Create a command with jitter that prints the day before its planned time. Return its id."""
    argv = ["echo", "{{planned_for-1d:%Y-%m-%d}}"]
    return create_task(system, name, "jittered", target="shell.run", kwargs={"argv": argv}, jitter=3600)


def run_wait(system: System, name: str) -> dict[str, str | list[str]]:
    """Let a wait for two manual tasks succeed. Return its id and theirs."""
    awaited = [create_task(system, name, purpose, **MANUAL) for purpose in ("import-a", "import-b")]
    kwargs = {"tasks": [f"import-a-{name}", awaited[1]]}
    task = create_task(system, name, "joined", target="upstream.wait", kwargs=kwargs)
    for each in (*awaited, task):
        system.post(f"/tasks/{each}/run")
        system.wait_for_new_run(each, ())
    return {"task": task, "awaited": awaited}


def run_reporting_task(system: System, name: str) -> str:
    """Create a command that sends its output and reports slow runs, and run it once. Return its id."""
    call = {"target": "shell.run", "kwargs": {"argv": ["echo", "17 rows exported"]}}
    task: str = create_task(system, name, "reporting", notify={"runs": "with_output", "slow_after": 120}, **call)
    system.post(f"/tasks/{task}/run")
    system.wait_for_new_run(task, ())
    return task


def run_fixed_delay(system: System, name: str) -> str:
    """Create an interval that counts from the end of each run, and run it once. Return its id."""
    task: str = create_task(system, name, "poller", schedule={"type": "interval", "every": 300, "from_end": True})
    system.post(f"/tasks/{task}/run")
    system.wait_for_new_run(task, ())
    return task


def run_on_machine(system: System, name: str) -> dict[str, str]:
    """Add a machine, run a task on it, and switch it off. Return its name and the task."""
    machine = f"web-{name}"
    task = create_task(system, name, "on-machine", queue=machine, **MANUAL)
    with backup.connection(system.env["DATABASE_URL"]) as connection:
        # as `machines add` does, which needs a data folder; see `joined_pair.py` for its files
        connection.execute("INSERT INTO machines (name) VALUES (%s)", [machine])
        with system.start_machine(machine):
            system.post(f"/tasks/{task}/run")
            system.wait_for_new_run(task, ())
            seen = "SELECT seen_at FROM machines WHERE name = %s"
            poll(lambda: connection.execute(seen, [machine]).fetchone()[0], within=120, every=0.3)
    return {"name": machine, "task": task}


def run_call(system, name):
    """Create a task that calls a function in a project's own Python, and run it once. Return its id."""
    kwargs = {"argv": ["python3"], "cwd": "/", "call": {"function": "math:hypot", "args": [3, 4]}}
    task = create_task(system, name, "call", target="shell.run", kwargs=kwargs)
    system.post(f"/tasks/{task}/run")
    system.wait_for_new_run(task, ())
    return task


def repeat_run(system, name):
    """Let a command fail, and repeat its run with other arguments. Return the ids of the task and both runs."""
    task = create_task(system, name, "repeated", target="shell.run", kwargs={"argv": ["false"]}, **MANUAL)
    failed = system.post(f"/tasks/{task}/run")["id"]
    poll(lambda: system.get(f"/runs/{failed}")["state"] == "failed", within=60, every=0.3)
    repeat = system.post(f"/runs/{failed}/retry", kwargs={"argv": ["true"]})["id"]
    system.wait_for_new_run(task, ())
    return {"task": task, "failed": failed, "repeat": repeat}


def break_module(system, name):
    """Start a worker that cannot import a task module. Return the id of the incident, which stays open."""
    module = f"missing_{name.replace('.', '_')}"
    system.start_worker("unused", PUNCTUAL_TASK_MODULES=module, PUNCTUAL_SKIP_BROKEN_MODULES="on")

    def notified():
        incidents = system.items("/incidents", open=1).values()
        about_module = [each for each in incidents if each["task_name"] == f"punctual.module.{module}"]
        return [each["id"] for each in about_module if each["deliveries"]]

    [incident] = poll(notified, within=120, every=0.3)
    return incident
