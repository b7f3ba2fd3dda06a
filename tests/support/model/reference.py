"""Says which slots must run, as the manual describes it. It must share no code with the product.

Runs take no time, so a run is open only while its worker is down. All times are in UTC.
"""

from dataclasses import dataclass, field
from datetime import datetime, timedelta

DAY = timedelta(days=1)
MOMENT = timedelta(microseconds=1)
TOLERANCE = timedelta(seconds=10)

LOOKAHEAD = 12
"""Days after now in which slots are computed. No row of closed days is that long."""


@dataclass
class Run:
    planned_for: datetime
    due_at: datetime
    state: str = "waiting"
    """Or `succeeded`, `failed`, or the reason why it was skipped or cancelled."""
    executions: int = 0


@dataclass(eq=False)
class Task:
    name: str
    hours: tuple = ()
    """Its times of each day. A one-time task has `at` instead, and a follower has `after` and `on`."""
    on_closed: str | None = None
    at: datetime | None = None
    after: "Task | None" = None
    on: str = "succeeded"
    queue: str = "default"
    overlap: str = "skip"
    catchup: str = "latest"
    expires: timedelta | None = None
    max_runs: int | None = None
    ends_at: datetime | None = None
    fails: bool = False

    state: str = "active"
    is_deleted: bool = False
    resumes_at: datetime | None = None
    maintenance: str | None = None
    has_note: bool = False
    """Whether it has the note of the maintenance. A further pause leaves the maintenance, but keeps the note."""
    count: int = 0
    position: datetime | None = None
    """Its slots until this time have passed."""
    over: set = field(default_factory=set)
    """The original times whose slots have passed."""
    waiting: dict = field(default_factory=dict)
    """The original times that waited for a working day at an edit, each with the position of that edit."""
    skips: set = field(default_factory=set)
    """The original times that a person has skipped."""
    skipped_slots: set = field(default_factory=set)
    """For a follower, the slots that these times had. It skips a run that matches either."""
    paused_slots: list = field(default_factory=list)
    runs: dict = field(default_factory=dict)


class Reference:
    def __init__(self, now, tasks):
        self.start = self.now = now
        self.tasks = tasks
        self.closed = set()
        self.is_down = False
        self.down_queues = set()
        for task in tasks:
            task.position = now

    # Slots

    def originals(self, task):
        if task.at:
            return [task.at]
        days = range(-LOOKAHEAD, (self.now - self.start).days + LOOKAHEAD)
        return [self.start.replace(hour=hour) + day * DAY for day in days for hour in task.hours]

    def slot_of(self, task, original):
        slot = original
        while task.on_closed and (slot.date() in self.closed or slot <= task.waiting.get(original, slot - DAY)):
            if task.on_closed == "skip":
                return None
            slot += DAY if task.on_closed == "next" else -DAY
        return slot

    def coming(self, task):
        """Return the original times of each slot that has not passed."""
        slots = {}
        for original in self.originals(task):
            slot = self.slot_of(task, original)
            if slot and slot > task.position and original not in task.over:
                slots.setdefault(slot, []).append(original)
        return dict(sorted(slots.items()))

    def bounded(self, task):
        return {slot: each for slot, each in self.coming(task).items() if slot <= (task.ends_at or slot)}

    def pass_until(self, task, time):
        """Let the slots until a time pass, and return each with its run."""
        passed = []
        for slot, originals in self.coming(task).items():
            if slot <= time:
                task.over.update(originals)
                wanted = set(originals) - task.skips
                if slot <= (task.ends_at or slot):
                    passed.append((slot, Run(max(wanted or originals), slot, "waiting" if wanted else "by_user")))
        task.position = max(task.position, time)
        return passed

    def find_waiting(self, task):
        if task.on_closed != "next":
            return {}
        originals = [original for each in self.coming(task).values() for original in each]
        return {original: task.position for original in originals if original <= task.position}

    def has_ended(self, task):
        if task.max_runs is not None and task.count >= task.max_runs:
            return True
        if task.after or self.bounded(task):
            return False
        if not task.on_closed or self.now >= task.ends_at:
            return True
        ahead = [each for each in self.originals(task) if self.now < each <= task.ends_at and each not in task.over]
        return not ahead and not self.find_waiting(task)

    # What beats and workers do

    def settle(self):
        if self.is_down:
            return
        for task in self.tasks:
            for run in task.runs.values():
                if run.state == "waiting" and not run.executions and self.has_expired(task, run):
                    run.state = "expired"
            if task.state == "paused" and not task.is_deleted and task.resumes_at and task.resumes_at <= self.now:
                self.resume(task, None, task.resumes_at)
            self.fire(task)
        for task in self.tasks:  # predecessors come first
            if task.queue not in self.down_queues:
                self.execute(task)

    def has_expired(self, task, run):
        return task.expires is not None and run.due_at + task.expires < self.now

    def fire(self, task):
        if task.state != "active" or task.is_deleted or task.after:
            return
        due = self.pass_until(task, self.now)
        missed = [(slot, run) for slot, run in due if slot < self.now - TOLERANCE]
        if task.catchup == "latest":
            due = missed[-1:] + due[len(missed) :]
        for _, run in missed:
            if task.catchup == "none" and run.state == "waiting":
                run.state = "missed"
        if any(run.state == "waiting" for _, run in due):
            self.replace_waiting(task)
        self.record(task, due)

    def replace_waiting(self, task):
        """Workers are always down for hours, so a new run replaces the waiting run."""
        if task.queue in self.down_queues and (task.overlap, task.catchup, task.max_runs) == ("skip", "latest", None):
            for run in task.runs.values():
                if run.state == "waiting":
                    run.state = "missed"

    def record(self, task, due):
        for slot, run in due:
            if task.max_runs is not None and task.count >= task.max_runs:
                break
            open_runs = [each for each in task.runs.values() if each.state == "waiting"]
            room = {"skip": 1, "queue": 2, "allow": len(open_runs) + 1}[task.overlap]
            if run.state == "waiting" and self.has_expired(task, run):
                run.state = "expired"
            elif run.state == "waiting" and len(open_runs) >= room and task.catchup != "all" and not task.after:
                run.state = "overlap"
            task.count += run.state == "waiting"
            task.runs[slot] = run
        if task.state == "active" and self.has_ended(task):
            task.state = "completed"

    def execute(self, task):
        for slot, run in sorted(task.runs.items()):
            if run.state != "waiting":
                continue
            run.state = "failed" if task.fails else "succeeded"
            run.executions += 1
            for follower in self.tasks:
                if follower.after is task and follower.on in {run.state, "ended"}:
                    self.follow(follower, slot, Run(run.planned_for, self.now))

    def follow(self, task, slot, run):
        if task.is_deleted or task.state == "completed" or slot in task.runs:
            return
        if run.planned_for in task.skips or slot in task.skipped_slots:
            run.state = "by_user"
        if task.state == "active":
            self.record(task, [(slot, run)])
            return
        if run.state == "waiting":
            run.state = "paused"
        task.runs[slot] = run
        task.paused_slots.append(slot)

    # What people do

    def pause(self, task, until=None, maintenance=None):
        task.state, task.resumes_at, task.maintenance = "paused", until, maintenance
        task.has_note |= maintenance is not None

    def resume(self, task, since, time=None):
        catches_up = (since or task.maintenance) == "last"
        if task.after:
            self.resume_follower(task, catches_up)
        elif task.at or self.has_one_slot(task):
            for slot, run in self.pass_until(task, time or self.now):
                has_expired = task.expires and slot + task.expires < (time or self.now)
                run.state = "expired" if has_expired and run.state == "waiting" else run.state
                task.runs[slot] = run
                task.count += run.state == "waiting"
        elif not catches_up:
            for slot, run in self.pass_until(task, time or self.now)[-1:]:
                task.runs[slot] = Run(run.planned_for, slot, "paused")
        task.state = "completed" if self.has_ended(task) else "active"
        task.resumes_at = task.maintenance = None
        task.has_note = False

    def has_one_slot(self, task):
        has_fired = any(run.state != "paused" for run in task.runs.values())
        return task.ends_at is not None and not has_fired and len(self.bounded(task)) == 1

    def resume_follower(self, task, catches_up):
        first = task
        while first.after:
            first = first.after
        slots, task.paused_slots = sorted(task.paused_slots), []
        runs_once = len(slots) == 1 and (first.at or (first.state == "completed" and first.count == 1))
        if not runs_once:
            slots = {"all": slots, "latest": slots[-1:], "none": []}[task.catchup] if catches_up else []
        runs = [(slot, task.runs[slot]) for slot in slots if task.runs[slot].state == "paused"]
        self.record(task, [(slot, Run(run.planned_for, run.due_at)) for slot, run in runs])

    def set_closed(self, closed):
        for task in self.tasks:
            if task.on_closed:
                first = next(iter(self.bounded(task)), self.now + DAY)
                self.pass_until(task, self.now if task.is_deleted else min(self.now, first - MOMENT))
                task.waiting = self.find_waiting(task)
        self.closed = closed

    def change_schedule(self, task, hours, on_closed):
        self.fire(task)
        if (hours, on_closed) == (task.hours, task.on_closed):
            return
        self.pass_until(task, self.now)
        task.waiting = self.find_waiting(task) if on_closed == "next" else {}
        task.hours, task.on_closed = hours, on_closed

    def delete(self, task):
        task.is_deleted = True
        for run in task.runs.values():
            if run.state == "waiting":
                run.state = "task_deleted"

    def restore(self, task):
        task.is_deleted = False
        if task.at and task.at <= self.now and self.coming(task):
            self.pause(task)
        elif not task.after:
            self.pass_until(task, self.now)
            if self.has_ended(task):
                task.state = "completed"
