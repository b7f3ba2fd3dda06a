"""Plays steps on a `System` and on the reference, and compares their runs after each.

Slots are at 9:00 and 15:00. People act at 12:00 and 18:00, so that no step depends on a second.
"""

import json
import math
from datetime import datetime, timedelta

from app import db, shards
from app.tasks.actions import bulk
from support.model.reference import DAY, Reference, Task
from support.system import API

HOUR = timedelta(hours=1)

SLOT_HOURS = (9, 15)

QUEUES = ("default", "second")

STATISTICS = {"update_rollups", "learn_durations"}
"""Chores that change no run. After each jump of the clock, they would need more time than everything else."""

PATIENCE = 15
"""Seconds in which the system must reach the state of the reference."""


def schedule_of(task):
    if task.after:
        return {"type": "after", "task": task.after.name, "on": task.on}
    if task.at:
        return {"type": "once", "at": task.at.isoformat()}
    expression = f"0 {','.join(map(str, task.hours))} * * *"
    calendar = {"calendar": "office", "on_closed": task.on_closed} if task.on_closed else {}
    return {"type": "cron", "expression": expression} | calendar


def policies_of(task):
    return {
        "kwargs": {"times": None if task.fails else 0},
        "overlap": task.overlap,
        "catchup": {"policy": task.catchup, "window": "300d"},
    }


def stop_statistics(system):
    for beat in system.beats:
        for chore in (chore for thread in beat.threads for chore in thread.all if chore.name in STATISTICS):
            chore.next_at = math.inf


def coming_times(now):
    today = now.replace(minute=0, second=0, microsecond=0)
    times = [today.replace(hour=hour) + days * DAY for days in range(7) for hour in SLOT_HOURS]
    return [time for time in times if time > now]


class Game:
    def __init__(self, system, definitions):
        self.system = system
        self.log = []
        self.ids = {}
        self.earlier = {}
        """The values that the last change of each task has replaced."""
        self.reference = Reference(system.clock.now(), [])
        self.workers = {"default": list(system.workers)}
        self.workers["second"] = [system.add_worker(shard=shard, queues=("second",)) for shard in range(shards.count())]
        stop_statistics(system)
        self._save_calendar(set())
        for definition in definitions:
            self.log.append(definition)
            self._create(**definition)
        self._compare()

    def play(self, name, *arguments):
        self.log.append(f"{self.reference.now:%d %H:%M} {name} {arguments}")
        getattr(self, name)(*arguments)
        self._compare()

    def finish(self):
        """End all outages, and wait for runs that should not come."""
        self.play("recover")
        self.system.run_for(4, step=2)
        self._compare()

    # Time and faults

    def wait(self, slots):
        for _ in range(slots):
            slot = self._coming_times()[0]
            self._pass_to(slot - HOUR)
            self._move_to(slot)
            self._compare()
            self._pass_to(slot + 3 * HOUR)

    def outage(self, slots):
        """Stop all beats and workers. The API stays, until `recover`."""
        self.reference.is_down = True
        self.wait(slots)

    def workers_down(self, queue, slots):
        self.reference.down_queues.add(queue)
        for worker in self.workers[queue]:
            worker.is_silent = True
        self.wait(slots)

    def recover(self):
        if self.reference.is_down:  # the beats return first, because their order would decide about overlaps
            self.reference.is_down = False
            self.reference.down_queues.update(QUEUES)
            for worker in self.system.workers:
                worker.is_silent = True
            self._compare()
        self.reference.down_queues.clear()
        for worker in self.system.workers:
            worker.is_silent = False

    # People

    def pause(self, number, slots):
        task = self._task(number)
        until = self._coming_times()[slots - 1] + 2 * HOUR if slots else None
        if self._ask("POST", task, "/pause", {"until": until and until.isoformat()}, refused=self._is_over(task)):
            self.reference.pause(task, until)

    def resume(self, number, since):
        task = self._task(number)
        body = {"from": since} if since else {}
        if self._ask("POST", task, "/resume", body, refused=self._is_over(task)) and task.state == "paused":
            self.reference.resume(task, since)

    def start_maintenance(self, since):
        for shard in range(shards.count()):  # only the pages offer this choice
            with shards.on(shard), db.transaction() as session:
                bulk.pause(session, db.now(session), {"state": "active"}, "maintenance", since=since)
        for task in self.reference.tasks:
            if task.state == "active" and not task.is_deleted:
                self.reference.pause(task, maintenance=since)

    def end_maintenance(self):
        self.system.post("/tasks/bulk/resume", note="maintenance")
        for task in self.reference.tasks:
            if task.has_note and task.state == "paused" and not task.is_deleted:
                self.reference.resume(task, None)

    def skip(self, number, position):
        task = first = self._task(number)
        while first.after:
            first = first.after
        slots = [each for each in self.reference.bounded(first).items() if each[0] > self.reference.now]
        if not slots or first.is_deleted:
            return
        slot, originals = slots[min(position, len(slots) - 1)]
        if task.after and len(originals) > 1:  # a follower remembers only one original time of a slot
            return
        if self._ask("POST", task, "/skip", {"slot": slot.isoformat()}):
            task.skips.update(originals)
            task.skipped_slots.add(slot)

    def unskip(self, number):
        task = self._task(number)
        for slot, originals in self.reference.bounded(task).items():
            if slot > self.reference.now and task.skips >= set(originals) and not self._is_over(task):
                self._ask("POST", task, "/unskip", {"slot": slot.isoformat()}, refused=False)
                task.skips -= set(originals)
                return

    def toggle_day(self, days):
        closed = self.reference.closed ^ {(self.reference.now + days * DAY).date()}
        if len(closed) <= 4:
            self._save_calendar(closed)
            self.reference.set_closed(closed)

    def change_schedule(self, number, hours, on_closed):
        task = self._task(number)
        if task.hours and not (task.ends_at or task.max_runs):
            self._change(task, hours=hours, on_closed=on_closed)

    def change(self, number, name, value):
        self._change(self._task(number), **{name: value})

    def undo(self, number):
        task = self._task(number)
        if task in self.earlier and not task.is_deleted:
            [latest, *_] = self.system.get(f"/tasks/{self.ids[task]}/versions")["items"]
            self._ask("POST", task, "/restore", {"version": latest["version"]}, refused=False)
            self._set(task, self.earlier[task])

    def delete(self, number):
        task = self._task(number)
        has_followers = any(each.after is task and not self._is_over(each) for each in self.reference.tasks)
        if self._ask("DELETE", task, "", refused=task.is_deleted or has_followers):
            self.reference.delete(task)

    def restore(self, number):
        task = self._task(number)
        if task.is_deleted:
            needs_predecessor = bool(task.after and task.after.is_deleted and task.state != "completed")
            if self._ask("POST", task, "/restore", {}, refused=needs_predecessor):
                self.reference.restore(task)

    def retry(self, number):
        """Retry the oldest failed run, so that followers get an outcome out of order."""
        task = self._task(number)
        failed = [slot for slot, run in sorted(task.runs.items()) if run.state == "failed"]
        if failed and not (task.is_deleted or self.reference.is_down or task.queue in self.reference.down_queues):
            self.system.post(f"/runs/{self._read_runs()[task][failed[0]]['id']}/retry")
            task.runs[failed[0]].state = "waiting"

    # Both sides

    def _create(self, shard, after=None, at=None, ends_at=None, **fields):
        times = self._coming_times()
        task = Task(name=f"task{len(self.ids)}", position=self.reference.now, **fields)
        task.after = None if after is None else self._task(after)
        task.at = None if at is None else times[at]
        task.ends_at = None if ends_at is None else times[ends_at] + HOUR
        created = self.system.create(
            shard=shard,
            name=task.name,
            target="debug.fail",
            queue=task.queue,
            schedule=schedule_of(task),
            ends_at=task.ends_at and task.ends_at.isoformat(),
            expires=task.expires and task.expires.total_seconds(),
            max_runs=task.max_runs,
            **policies_of(task),
        )
        self.ids[task] = created["id"]
        self.reference.tasks.append(task)

    def _change(self, task, **values):
        if task.is_deleted or all(getattr(task, name) == value for name, value in values.items()):
            return
        changed = Task(**vars(task) | values)
        body = policies_of(changed)
        if "hours" in values:
            body = {"schedule": {"calendar": None, "on_closed": None} | schedule_of(changed)}
        self._ask("PATCH", task, "", body, refused=False)
        self._set(task, values)

    def _set(self, task, values):
        self.earlier[task] = {name: getattr(task, name) for name in values}
        if "hours" in values:
            self.reference.change_schedule(task, **values)
        vars(task).update(values)

    def _ask(self, method, task, path, body=None, refused=None):
        """Send a request, and return whether it was accepted. With `refused=None`, both answers are right."""
        response = self.system.client.open(f"{API}/tasks/{self.ids[task]}{path}", method=method, json=body)
        is_refused = response.status_code in {404, 409, 422}
        assert is_refused or response.status_code < 300, self._report(response.text)
        assert refused in {None, is_refused}, self._report(f"{method} {path}: {response.status} {response.text}")
        return not is_refused

    def _save_calendar(self, closed):
        days = [day.isoformat() for day in sorted(closed)]
        self.system.call("PUT", "/calendars/office", json={"weekend": [], "closed": days})

    def _task(self, number):
        return self.reference.tasks[number % len(self.reference.tasks)]

    def _is_over(self, task):
        return task.is_deleted or task.state == "completed"

    def _coming_times(self):
        return coming_times(self.reference.now)

    def _move_to(self, time):
        self.system.advance((time - self.system.clock.now()).total_seconds())
        self.reference.now = time

    def _pass_to(self, time):
        """Move to a time between two slots. The system works only if a deadline or a pause has ended, to save time."""
        self._move_to(time)
        before = self._expected()
        self.reference.settle()
        if self._expected() != before:
            self._compare()

    def _compare(self):
        """Let both sides work until they agree."""
        if self.reference.is_down:
            return
        self.reference.settle()
        expected = self._expected()
        deadline = self.system.clock.monotonic() + PATIENCE
        while True:
            self.system.settle()
            found = self._found()
            self.system.advance(1)
            self.reference.now = self.system.clock.now()
            if found == expected:
                return
            if self.system.clock.monotonic() > deadline:
                lines = [f"missing    {line}" for line in sorted(expected - found)]
                lines += [f"unexpected {line}" for line in sorted(found - expected)]
                raise AssertionError(self._report(*lines))

    def _expected(self):
        facts = set()
        for task in self.reference.tasks:
            if not task.is_deleted:
                facts.add(f"{task.name} is {task.state}")
            for slot, run in task.runs.items():
                facts.add(_fact(task, slot, run.state, run.executions, run.planned_for))
        return facts

    def _found(self):
        facts = {f"{task['name']} is {task['state']}" for task in self.system.get("/tasks")["items"]}
        all_runs = self._read_runs()
        for task, runs in all_runs.items():
            for slot, run in runs.items():
                state = run["reason"] if run["state"] in {"skipped", "cancelled"} else run["state"]
                state = state if run["finished_at"] else "waiting"
                facts.add(_fact(task, slot, state, self._count_executions(run), _time(run["planned_for"])))
                if task.after and run["caused_by"] != all_runs[task.after].get(slot, {}).get("id"):
                    facts.add(f"{task.name} {slot} has the wrong cause")
        return facts

    def _count_executions(self, run):
        messages = [message for worker in self.system.workers for job in worker.jobs for message in job.batch.messages]
        return sum(str(message.id) == run["id"] for message in messages)

    def _read_runs(self):
        tasks = {task_id: task for task, task_id in self.ids.items()}
        runs = {task: {} for task in self.ids}
        after = ""
        while after is not None:
            page = self.system.get("/runs", limit=200, after=after)
            for run in page["items"]:
                if run["task_id"] in tasks:
                    runs[tasks[run["task_id"]]][_time(run["scheduled_for"])] = run
            after = page["next"]
        return runs

    def _report(self, *lines):
        steps = [each if isinstance(each, str) else json.dumps(each, default=str) for each in self.log]
        return "\n".join([*lines, f"at {self.reference.now:%d %H:%M}, after:", *steps])


def _time(text):
    return datetime.fromisoformat(text)


def _fact(task, slot, state, executions, planned_for):
    moved = f", planned for {planned_for:%m-%d %H:%M}" if executions and planned_for != slot else ""
    return f"{task.name} {slot:%m-%d %H:%M} {state}, executed {executions} times{moved}"
