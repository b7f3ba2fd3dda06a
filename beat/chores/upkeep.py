"""The chores that keep tables, incidents and statistics up to date. No run waits for them."""

import logging
from collections.abc import Callable
from datetime import date
from uuid import UUID

from sqlalchemy import func, select

from app import db
from app.access import audit_log
from app.broker import publisher
from app.dispatch import firing, publishing
from app.enums import NodeKind
from app.monitoring import clocks, database_outages, late_runs, nodes, recovery, slow_runs, vanished
from app.monitoring.statistics import durations, rollups
from app.notifications import reminders, run_reports, sender
from app.problems import incidents as problem_incidents
from app.problems import machine_incidents, system_incidents
from app.runs import retention
from app.schedule_sync import health
from app.tasks.actions import machine_backlogs
from app.tasks.calendars import retiming
from app.tasks.system import canary
from beat.chores import work
from beat.chores.contact import DatabaseContact
from beat.chores.turns import Chore, ChoreThread, TurnResult, batch_result

log = logging.getLogger(__name__)


class Chores(ChoreThread):
    """The chores that may be late without harm to the promise."""

    def __init__(
        self, publisher: publisher.Publisher, announce: Callable[[], TurnResult], contact: DatabaseContact | None = None
    ) -> None:
        chores = [
            Chore(name="make_partitions", interval=3600, step=make_partitions),
            Chore(name="recount_tables", interval=1, step=recount_tables, required_work="outgrown_tables"),
            Chore(name="watch_clock", interval=5, step=watch_clock),
            Chore(name="watch_sources", interval=5, step=self.watch_sources, max_share=0.5, required_work="sources"),
            Chore(name="watch_modules", interval=2, step=watch_modules, max_share=0.5, required_work="broken_modules"),
            Chore(name="watch_machines", interval=2, step=self.watch_machines, required_work="machines"),
            Chore(name="skip_backlogs", interval=1, step=self.skip_backlogs, max_share=0.5, required_work="machines"),
            Chore(name="watch_disk", interval=2, step=watch_disk, required_work="files"),
            Chore(name="delete_old_carriers", interval=5, step=delete_old_carriers, required_work="old_carriers"),
            Chore(name="watch_vanished", interval=2, step=watch_vanished, required_work="vanished_nodes"),
            Chore(name="keep_canaries", interval=5, idle_interval=15, step=keep_canaries, max_share=0.5),
            Chore(name="find_late", interval=5, step=find_late, max_share=0.1),
            Chore(name="find_slow", interval=2, step=find_slow, max_share=0.1, required_work="slow_runs"),
            Chore(
                name="close_incidents",
                interval=2,
                step=self.close_incidents,
                max_share=0.1,
                required_work="open_incidents",
            ),
            Chore(name="notify", interval=1, step=self.notify, max_share=0.5, required_work="new_incidents"),
            Chore(name="remind", interval=5, step=self.remind, max_share=0.1, required_work="open_incidents"),
            Chore(name="report_runs", interval=1, step=self.report_runs, max_share=0.1, required_work="due_reports"),
            Chore(name="seal_audit", interval=1, step=seal_audit, required_work="unsealed_entries"),
            Chore(
                name="retime_tasks", interval=0.5, step=retime_tasks, max_share=0.5, required_work="edited_calendars"
            ),
            Chore(
                name="complete_idle_tasks",
                interval=5,
                step=self.complete_idle_tasks,
                max_share=0.05,
                required_work="idle_tasks",
            ),
            Chore(name="update_rollups", interval=5, step=update_rollups),
            Chore(name="learn_durations", interval=5, idle_interval=15, step=self.learn_durations, max_share=0.01),
            Chore(name="announce", interval=1, step=announce),
        ]
        super().__init__("chores", publisher, work.find_chores, chores)
        self.contact = contact or DatabaseContact()
        self.estimated_until = durations.FIRST_ID
        self.checked_incident: UUID | None = None
        """The open incident that was checked last."""
        self.checked_task: UUID | None = None
        """The idle task that was checked last."""

    def close_incidents(self) -> TurnResult:
        """Close incidents whose tasks work again. If there are many, the next turn follows soon."""
        with db.transaction() as session:
            database_outages.correct_causes(session)
            self.checked_incident, closed = recovery.close(session, self.checked_incident)
        return TurnResult(closed, more=closed > 0 and self.checked_incident is not None)

    def complete_idle_tasks(self) -> TurnResult:
        """Complete the tasks to which no edit of their calendar can give another slot."""
        with db.transaction() as session:
            count, self.checked_task = retiming.complete_idle(session, db.now(session), self.checked_task)
        return TurnResult(count, more=self.checked_task is not None)

    def notify(self) -> TurnResult:
        """Send notifications about incidents that opened or closed."""
        self.contact.check()  # records an outage that has just ended
        with db.transaction() as session:
            if database_outages.correct_causes(session) == database_outages.BATCH:
                return TurnResult(more=True)
            notices = sender.create_notifications(session, db.now(session))
        publishing.send(self.publisher.publish, notices)
        return TurnResult(len(notices), more=bool(notices))

    def remind(self) -> TurnResult:
        """Send reminders about incidents that stay open."""
        with db.transaction() as session:
            notices = reminders.create(session, db.now(session))
        publishing.send(self.publisher.publish, notices)
        return TurnResult(len(notices), more=bool(notices))

    def report_runs(self) -> TurnResult:
        """Send notifications about the runs that have ended."""
        with db.transaction() as session:
            notices, tasks = run_reports.create(session, db.now(session))
        publishing.send(self.publisher.publish, notices)
        return TurnResult(tasks, more=tasks > 0)

    def watch_sources(self) -> TurnResult:
        """Open and close the incidents about the schedules of apps. After an outage, all apps seem to be silent."""
        contact_time = self.contact.time_for(database_outages.RECOVERY_TIME)  # records an outage that has just ended
        with db.transaction() as session:
            now = contact_time if database_outages.recent(session) else db.now(session)
            if now is None:
                return TurnResult()
            return batch_result(health.update_incidents(session, now), problem_incidents.BATCH)

    def watch_machines(self) -> TurnResult:
        """Record the last contact of each joined machine, and open or close its incident."""
        contact_time = self.contact.time_for(machine_incidents.MIN_ABSENCE)
        with db.transaction() as session:
            changes = machine_incidents.update_incidents(session, db.now(session), contact_time)
            if not changes:
                db.skip_flush(session)
        return TurnResult(changes)

    def skip_backlogs(self) -> TurnResult:
        """Skip the older runs that wait for absent machines. After an outage, all machines seem to be absent."""
        now = self.contact.time_for(database_outages.RECOVERY_TIME)
        if now is None:
            return TurnResult()
        with db.transaction() as session:
            return batch_result(machine_backlogs.skip_older(session, now), machine_backlogs.BATCH)

    def learn_durations(self) -> TurnResult:
        """Update the estimated run durations of one batch of tasks. The next turn continues with the next batch."""
        with db.lookups() as session:
            count, self.estimated_until = durations.update_estimates(session, db.now(session), self.estimated_until)
            db.skip_flush(session)
        return TurnResult(count, more=self.estimated_until != durations.FIRST_ID)


def make_partitions() -> TurnResult:
    """Create the partitions of the coming months. If a table is in use, its partition is created in a later turn."""
    with db.transaction() as session:
        months = retention.coming_months(db.now(session))
    return TurnResult(
        sum(_make_partition(table, month) for month in months for table in ("runs", "attempts", "output"))
    )


def recount_tables() -> TurnResult:
    """Recount the grown tables that their trigger has skipped, because autovacuum had locked them."""
    return TurnResult(db.poll("SELECT recount_tables() AS tables")["tables"])


def watch_clock() -> TurnResult:
    """Record PostgreSQL's clock, report it if it is wrong, and repair the next slots of tasks after it was ahead."""
    with db.transaction() as session:
        now = db.now(session)
        clocks.record_time(session, now)
        has_changed = system_incidents.update_clock(session, now)
        is_in_doubt = clocks.is_wrong(session, now) or clocks.find_dispute(nodes.present(session, NodeKind.BEAT, now))
        restored = 0 if is_in_doubt else firing.restore_slots(session, now)
        if not (has_changed or restored):
            db.skip_flush(session)
    if restored:
        log.warning("the clock was ahead: restored the next slots of %d tasks", restored)
    return TurnResult(has_changed + restored, more=restored >= firing.BATCH)


def watch_modules() -> TurnResult:
    """Open and close the incidents about task modules that workers cannot import."""
    with db.transaction() as session:
        return batch_result(system_incidents.update_modules(session, db.now(session)), problem_incidents.BATCH)


def watch_disk() -> TurnResult:
    """Open and close the incidents about a nearly full disk and an overdue backup."""
    with db.transaction() as session:
        return TurnResult(system_incidents.update_files(session, db.now(session)))


def delete_old_carriers() -> TurnResult:
    return TurnResult(
        db.run_in_transaction(lambda session: problem_incidents.delete_old_carriers(session, db.now(session)))
    )


def watch_vanished() -> TurnResult:
    """Remove the vanished processes that were replaced from the System page."""
    with db.transaction() as session:
        return TurnResult(vanished.delete_replaced(session, db.now(session)))


def keep_canaries() -> TurnResult:
    """Create a canary for each queue."""
    with db.lookups() as session:
        return batch_result(canary.sync(session, db.now(session)), canary.BATCH)


def find_late() -> TurnResult:
    """Open incidents for tasks whose runs are late."""
    with db.transaction() as session:
        return TurnResult(*late_runs.find_late(session, db.now(session)))


def find_slow() -> TurnResult:
    """Open incidents for tasks whose runs exceed `notify.slow_after`."""
    return batch_result(db.run_in_transaction(slow_runs.report), slow_runs.BATCH)


def seal_audit() -> TurnResult:
    """Append new entries of the audit log to its hash chain."""
    return batch_result(db.run_in_transaction(audit_log.seal), audit_log.BATCH)


def retime_tasks() -> TurnResult:
    """Correct the next slots of tasks whose calendar was edited."""
    with db.transaction() as session:
        count = retiming.retime_batch(session, db.now(session))
    return TurnResult(count, more=count > 0)


def update_rollups() -> TurnResult:
    """Update the rollups of minutes whose runs may have changed."""
    with db.transaction() as session:
        result = TurnResult(*rollups.update(session, db.now(session)))
        db.skip_flush(session)
    return result


def _make_partition(table: str, month: date) -> bool:
    """Call the schema owner's function that creates the partition: a beat itself may not create tables."""
    with db.transaction() as session:
        made = session.scalar(select(func.make_partition(table, month)))
    if made:
        log.info("made partition %s_%s", table, f"{month:%Y_%m}")
    return bool(made)
