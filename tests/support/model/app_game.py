"""Plays an app and an operator on a `System`, and compares its tasks and executions with the entries after each step.

An entry is called if the app wants that and no operator has paused it. It has one task for life.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import update

from app import db, shards
from app.models import SourceGate
from support import app_entries
from support.app_entries import OWNED
from support.model.game import HOUR, PATIENCE, coming_times, stop_statistics

TWICE_A_DAY = {"type": "cron", "expression": "0 9,15 * * *"}

ATTEMPTS = 5
"""A setting that the operator gives to each task."""


@dataclass
class Entry:
    key: str
    name: str
    at: datetime | None = None
    """The time of a one-time entry."""
    ends_at: datetime | None = None
    task_id: str = ""
    is_present: bool = True
    is_enabled: bool = True
    has_run: bool = False
    pause: str | None = None
    paused_until: datetime | None = None
    calls: int = 0
    executions: int = 0

    @property
    def state(self):
        if not self.is_present and self.calls == self.executions:
            return "deleted"
        if self.has_run:
            return "completed"
        is_wanted = self.is_present and self.is_enabled and not self.ends_at
        return "active" if is_wanted and not self.pause else "paused"

    @property
    def is_in_use(self):
        return self.state in {"active", "paused"}

    def dump(self):
        schedule = {"type": "once", "at": self.at.isoformat()} if self.at else TWICE_A_DAY
        ends_at = self.ends_at and self.ends_at.isoformat()
        return app_entries.entry(self.key, schedule if self.is_enabled else None, name=self.name, ends_at=ends_at)


class AppGame:
    def __init__(self, system):
        self.system = system
        self.log = []
        self.has_workers = True
        self.unsent = set()
        """The keys of the entries that have changed since the last request."""
        stop_statistics(system)
        first, second, *_ = self._coming_times()
        self.entries = [Entry("1", "invoice", at=first), Entry("2", "report"), Entry("3", "payout", at=second)]
        for entry in self.entries:
            app_entries.sync(system.client, entry.dump())
            entry.task_id = system.patch(f"/tasks/by-name/{entry.name}", retry={"max_attempts": ATTEMPTS})["id"]

    def play(self, name, numbers=(), *arguments):
        self.log.append(f"{self.system.clock.now():%d %H:%M} {name} {numbers} {arguments}")
        before = [entry.dump() for entry in self.entries]
        step = getattr(self, name)
        for number in numbers:
            step(self.entries[number], *arguments)
        if not numbers:
            step()
        self.unsent.update(entry.key for entry in self.entries if entry.dump() not in before)
        self._compare()

    # Time and faults

    def wait(self):
        slot = self._coming_times()[0]
        self._move_to(slot)
        for entry in self.entries:
            if not entry.at and entry.state == "active":
                entry.calls += 1
        self._compare()
        self._move_to(slot + 3 * HOUR)

    def workers_down(self):
        self._set_workers(False)

    def recover(self):
        self._set_workers(True)

    # The app

    def disable(self, entry):
        entry.is_enabled = False

    def enable(self, entry):
        entry.is_enabled, entry.has_run = True, False

    def expire(self, entry):
        if entry.at:
            self.disable(entry)
        else:
            entry.ends_at = self.system.clock.now() - HOUR

    def renew(self, entry):
        self.enable(entry)
        entry.ends_at = None
        if entry.at:
            entry.at = self._coming_times()[0]

    def rename(self, entry):
        entry.name += "+"
        self.enable(entry)

    def remove(self, entry):
        entry.is_present = False
        app_entries.sync(self.system.client, removed=[entry.key])

    def roll_back(self, entry):
        entry.is_present = True
        entry.key += "0"
        self.enable(entry)

    # The operator

    def pause(self, entry, slots):
        if entry.is_in_use:
            until = self._coming_times()[slots - 1] + 2 * HOUR if slots else None
            self.system.post(f"/tasks/{entry.task_id}/pause", note="by hand", until=until and until.isoformat())
            entry.pause, entry.paused_until = "by hand", until

    def resume(self, entry):
        if entry.is_in_use:
            self.system.post(f"/tasks/{entry.task_id}/resume")
            entry.pause = entry.paused_until = None

    def pause_by_label(self):
        self._pause_all("by label", label=OWNED)

    def resume_by_label(self):
        self._resume_all({"by hand", "by label", "maintenance"}, label=OWNED)

    def start_maintenance(self):
        self._pause_all("maintenance", state="active")

    def end_maintenance(self):
        self._resume_all({"maintenance"}, note="maintenance")

    def delete(self, entry):
        """Delete a task by mistake. The app brings it back if it wants its calls, and otherwise the operator does."""
        if not entry.is_in_use:
            return
        self.system.call("DELETE", f"/tasks/{entry.task_id}")
        if not entry.is_enabled or entry.ends_at:
            self.system.post(f"/tasks/{entry.task_id}/restore")

    def change_and_undo(self, entry):
        if entry.is_in_use:
            changed = self.system.patch(f"/tasks/{entry.task_id}", retry={"max_attempts": 1})
            self.system.post(f"/tasks/{entry.task_id}/restore", version=changed["version"] - 1)

    def _pause_all(self, note, **filters):
        self.system.post("/tasks/bulk/pause", note=note, **filters)
        for entry in self.entries:
            if entry.is_in_use and not entry.pause:
                entry.pause = note

    def _resume_all(self, pauses, **filters):
        self.system.post("/tasks/bulk/resume", **filters)
        for entry in self.entries:
            if entry.is_in_use and entry.pause in pauses:
                entry.pause = entry.paused_until = None

    def _set_workers(self, has_workers):
        self.has_workers = has_workers
        for worker in self.system.workers:
            worker.is_silent = not has_workers

    def _coming_times(self):
        return coming_times(self.system.clock.now())

    def _move_to(self, time):
        self.system.advance((time - self.system.clock.now()).total_seconds())
        for shard in range(shards.count()):  # the jump is no outage, after which the tasks would wait for their app
            with shards.on(shard), db.transaction() as session:
                session.execute(update(SourceGate).values(watched_at=time))

    def _copy(self):
        """Send the changed entries, and those whose tasks have changed, as the app's process does."""
        states = app_entries.sync(self.system.client)["entries"]
        self.unsent.update(state["key"] for state in states if state["is_edited"])
        items = [entry.dump() for entry in self.entries if entry.is_present and entry.key in self.unsent]
        self.unsent.clear()
        if items:
            problems = app_entries.sync(self.system.client, *items)["problems"]
            assert not problems, "\n".join([str(problems), *self.log])

    def _compare(self):
        """Let both sides work until they agree. Then the app disables the one-time entries that have run."""
        expected = self._expect()
        for _ in range(PATIENCE):
            self._copy()
            self.system.settle()
            self.system.advance(2)
            found = self._find()
            if found == expected:
                break
        lines = [f"missing    {line}" for line in sorted(expected - found)]
        lines += [f"unexpected {line}" for line in sorted(found - expected)]
        assert not lines, "\n".join([*lines, "after:", *self.log])
        for entry in self.entries:
            if entry.has_run and entry.is_enabled:
                entry.is_enabled = False
                app_entries.sync(self.system.client, entry.dump())

    def _expect(self):
        now = self.system.clock.now()
        facts = set()
        for entry in self.entries:
            if entry.paused_until and entry.paused_until <= now:
                entry.pause = entry.paused_until = None
            if entry.at and entry.at <= now and entry.state == "active":
                entry.calls += 1
                entry.has_run = True
            if self.has_workers:
                entry.executions = entry.calls
            facts.add(f"{entry.name} has {entry.calls} calls and {entry.executions} executions")
            if entry.state != "deleted":
                facts.add(f"{entry.name} is {entry.state}, as task {entry.task_id} with {ATTEMPTS} attempts")
        return facts

    def _find(self):
        facts = set()
        for task in self.system.get("/tasks")["items"]:
            attempts = task["retry"]["max_attempts"]
            facts.add(f"{task['name']} is {task['state']}, as task {task['id']} with {attempts} attempts")
        jobs = [job for worker in self.system.workers for job in worker.jobs]
        executed = Counter(str(message.id) for job in jobs for message in job.batch.messages)
        for entry in self.entries:
            runs = self.system.runs({"id": entry.task_id})
            calls = sum(run["state"] not in {"skipped", "cancelled"} for run in runs)
            facts.add(f"{entry.name} has {calls} calls and {sum(executed[run['id']] for run in runs)} executions")
        return facts
