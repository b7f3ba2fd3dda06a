"""The retention job deletes old rows of every table but `nodes`.

It has its own thread, because deleting many rows takes minutes in which no chore could run. A PostgreSQL lock lets one
beat at a time do this work. If that beat dies, another one archives the month again from the beginning.
"""

import logging
import math
import time
from collections.abc import Callable
from datetime import date, datetime
from functools import wraps
from typing import Any

import psycopg
from sqlalchemy.orm import Session

from app import clock, db, errors, shards
from app.access import idempotency
from app.monitoring import clocks, incidents, offers, vanished
from app.monitoring.statistics import rollups
from app.obstacles import survey
from app.process.routine import Routine
from app.runs import archive, long_output, retention
from app.schedule_sync import retention as source_retention
from app.shards import followers
from app.tasks.history import versions
from app.telemetry import metrics, outages
from beat.routines import calendar_renewal

INTERVAL = 60.0
"""Seconds between two turns."""

PRUNE_INTERVAL = 3600.0
"""Seconds between two calls of `prune`."""

RECHECK_INTERVAL = 86_400.0
"""Seconds after which `prune` checks the old tasks again that had to stay, for example because of a follower."""

Step = Callable[[Session, datetime], object]
"""Deletes one batch. Its result is true if another batch may follow."""

log = logging.getLogger(__name__)


class Stopped(BaseException):
    """Raised to end the job's turn when the beat stops."""


class ClockJumped(BaseException):
    """Nothing may be deleted, because PostgreSQL's clock has jumped. Metrics do not count this as a failure."""


class RetentionJob(Routine):
    """Deletes old rows in its own thread, because a turn may take any time. After each step the job rests for as long
    as the step took, so it uses half a processor at most."""

    def __init__(self) -> None:
        super().__init__("retention", INTERVAL, self.delete_expired, log, pauses_first=True)
        self.next_prune_at = 0.0
        self.recheck_at = -math.inf
        self.completed_tasks, self.deleted_tasks = retention.Cursor(), retention.Cursor()
        self.renewal = outages.Outage(log)
        self.postponement = outages.Outage(log)
        metrics.start_chores_at_zero("retention", "prune", "renew_holidays")

    def turn(self) -> bool:
        """Delete expired rows. The job has more reasons to wait than other routines, so it logs them itself."""
        try:
            with metrics.measure_turn("retention"):
                self.work()
        except Stopped:
            pass
        except ClockJumped as exc:
            self.outage.begin("retention job waits: %s", exc)
        except errors.Unavailable as exc:
            self.outage.begin("retention job waits: %s", exc.reason)
        except OSError as exc:
            self.outage.begin("retention job waits: cannot write the archive: %s", exc)
        except Exception as exc:  # noqa: BLE001 - the next turn may succeed
            self.outage.begin("retention job failed with %s; retrying", type(exc).__name__, exc_info=True)
        else:
            self.outage.end("retention job works again")
            return True
        return False

    def delete_expired(self) -> None:
        """Delete individual old rows once an hour, and expired months, unless another beat already does this."""
        with db.long_connection() as lock:
            if db.try_hold(lock, db.Lock.RETENTION):
                self._limit_output()
                if time.monotonic() >= self.next_prune_at:
                    # set first, and before the months, so that a failure of one does not prevent the other
                    self.next_prune_at = time.monotonic() + PRUNE_INTERVAL
                    self.prune()
                    self._renew_holidays()
                with db.long_connection() as connection:
                    self._drop_months(connection, lock)

    def _limit_output(self) -> None:
        """Delete the long output above its limit. This waits for no hour and no clock, because the disk may fill."""
        deleted = True
        while deleted:
            started = time.monotonic()
            deleted = bool(db.run_in_transaction(long_output.delete_excess))
            self._rest(time.monotonic() - started)

    def _renew_holidays(self) -> None:
        if shards.current() == shards.FIRST:  # the others have copies
            with self.renewal.log_errors("chore renew_holidays"), metrics.measure_turn("renew_holidays"):
                calendar_renewal.renew_holidays()

    def prune(self) -> None:
        """Delete individual old rows, in small batches. If a step fails, the others continue."""
        has_failed = False
        for step in self._steps():
            try:
                while self._execute(step):
                    pass
            except Exception as exc:  # noqa: BLE001 - one slow query must not stop the whole clean-up
                log.warning("%s failed, retrying in an hour: %r", step.__name__, exc)
                has_failed = True
        if has_failed:
            metrics.CHORE_FAILURES.labels("prune").inc()

    def _steps(self) -> list[Step]:
        if clock.monotonic() >= self.recheck_at:
            self.recheck_at = clock.monotonic() + RECHECK_INTERVAL
            self.completed_tasks, self.deleted_tasks = retention.Cursor(), retention.Cursor()
        return [
            retention.close_months,
            _by_index(retention.delete_system_runs),
            _from_cursor(retention.delete_expired_runs, retention.Cursor()),
            _correct_followed,
            _from_cursor(retention.delete_completed_tasks, self.completed_tasks),
            _from_cursor(retention.delete_task_rows, self.deleted_tasks),
            _by_index(long_output.delete_old),
            retention.delete_targets,
            offers.delete_old,
            vanished.delete_old,
            survey.delete_ended,
            retention.delete_keys,
            _by_index(retention.delete_audit_entries),
            _by_index(versions.delete_old),
            source_retention.delete_old,
            _by_index(idempotency.delete_old),
            _by_index(incidents.delete_old),
            _by_index(rollups.delete_old),
        ]

    def _execute(self, step: Step) -> object:
        now, started = self._now(), time.monotonic()
        with db.transaction() as session:
            deleted = step(session, now)
        self._rest(time.monotonic() - started)
        return deleted

    def _now(self) -> datetime:
        """Return the time that row ages are compared with. Raise ClockJumped after a jump of the clock."""
        with db.transaction() as session:
            now = db.now(session)
            is_held = clocks.record_time(session, now)
        if is_held:
            raise ClockJumped(
                "PostgreSQL's clock jumped by over an hour, or no beat ran for so long. Nothing is deleted for 24 h. If"
                " the clock is right, an administrator can end this with POST /api/v1/cluster/confirm-clock"
            )
        return now

    def _drop_months(self, connection: psycopg.Connection[Any], lock: psycopg.Connection[Any]) -> None:
        """Delete the expired months. Archive them before if a folder is set."""

        def pause(worked: float) -> None:
            self._rest(worked)
            lock.execute("SELECT", prepare=False)  # raises if the lock is lost, because another beat may then archive

        folder, now = archive.own_folder(), self._now()
        with db.transaction() as session:
            months = retention.expired_months(session, now)
        if folder and months:
            archive.prepare(folder)  # before any month is detached
        for month in months:
            if not self._detach(month):
                self.postponement.begin("keeping the runs of %s: one has not ended, or is in use", f"{month:%Y-%m}")
                continue
            if folder:
                for table in ("runs", "attempts"):
                    log.info("wrote %s", archive.write(connection, f"{table}_{month:%Y_%m}", folder, pause))
            while not self._drop(connection, month):
                self._rest(INTERVAL)
            log.info("deleted the runs of %s", f"{month:%Y-%m}")

    def _detach(self, month: date) -> bool:
        """Detach a month, so that it no longer changes. Return False if that must wait for another turn."""
        try:
            with db.transaction() as session:
                return retention.detach_month(session, month)
        except errors.Locked:
            return False

    def _drop(self, connection: psycopg.Connection[Any], month: date) -> bool:
        """Drop a detached month. Return False while a backup reads it, so that it need not be archived again."""
        try:
            connection.execute("SELECT drop_month(%s)", [month])
        except psycopg.errors.LockNotAvailable:
            self.postponement.begin("keeping the runs of %s: a backup reads them", f"{month:%Y-%m}")
            return False
        return True

    def _rest(self, worked: float) -> None:
        if self.stopping.wait(worked):
            raise Stopped


def _from_cursor(delete: Callable[[Session, datetime, retention.Cursor], int], cursor: retention.Cursor) -> Step:
    """Return a step that continues until the cursor has reached the end, even after a batch whose rows all stay."""

    @wraps(delete)
    def step(session: Session, now: datetime) -> bool:
        cursor.has_more = False  # `delete` fetches nothing if the settings keep its rows forever
        delete(session, now, cursor)
        return cursor.has_more

    return step


def _by_index(delete: Step) -> Step:
    """Return a step that reads no whole table, even if the statistics still count rows that are long deleted."""

    @wraps(delete)
    def step(session: Session, now: datetime) -> object:
        db.join_by_key(session)
        return delete(session, now)

    return step


def _correct_followed(session: Session, _now: datetime) -> None:
    followers.correct_followed(session)
