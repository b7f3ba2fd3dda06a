"""Read the entries of an app's scheduler, and write their runs back. `django_rows` has further readers."""

import contextlib
import copy
import json
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from celery.utils.time import maybe_make_aware

from punctual.celery.scheduler.reading import names
from punctual.celery.scheduler.reading.last_seen import LastSeen

PRECISION = timedelta(milliseconds=1)
"""The precision of the times in Punctual's responses."""


@dataclass(frozen=True, kw_only=True)
class Found:
    """An entry as a reader has loaded it."""

    key: str
    name: str
    target: str
    entry: Any = None
    """Celery's object. None if the entry is disabled or invalid."""
    is_enabled: bool = True
    is_rescheduled: bool = False
    """Whether its `last_run_at` was set by the app, and not by a run."""
    error: Exception | None = None


class LastRun(NamedTuple):
    key: str
    at: datetime
    total: int


class Reader:
    """Reads any scheduler through the entries that it shows to Celery."""

    is_shared = False
    """Whether all processes see the runs that one of them has written back."""

    def __init__(self, scheduler: Any, *, has_own_sending: bool, has_own_timing: bool) -> None:
        self.scheduler = scheduler
        self.app = scheduler.app
        self.has_own_sending = has_own_sending
        self.has_own_timing = has_own_timing
        self.task_names: dict[str, str] = {}
        """The names of the tasks that cannot have those of their entries, by key."""
        self.entries: dict[str, Any] | None = None
        self.last_seen: LastSeen[Found] = LastSeen()
        self.lock = threading.RLock()
        """The thread that sends calls loads entries too."""

    def marker(self) -> object:
        """Return a value that is cheap to read, and that changes with most edits."""
        return None

    def scan(self) -> Mapping[str, object]:
        """Return a value for each entry, by key, that changes with its definition."""
        fingerprints = self._fingerprints()
        self.last_seen.note_scan(fingerprints)
        self.task_names = names.changed(self._names(fingerprints), self.task_names)
        for key, name in self.task_names.items():  # its number depends on other entries
            fingerprints[key] = fingerprints[key], name
        return fingerprints

    def list_names(self) -> set[str]:
        """Return the names that the tasks of all entries have."""
        with self.lock:
            by_key = self._names(self._fingerprints())
        return {names.tidy(name) for name in by_key.values()}

    def _names(self, fingerprints: Mapping[str, Any]) -> Mapping[str, str]:
        return {key: key for key in fingerprints}

    def _fingerprints(self) -> dict[str, Any]:
        fingerprints = {}
        for name, entry in self._read_all().items():
            row = getattr(entry, "model", None)
            of_row = [getattr(row, field, None) for field in ("one_off", "start_time", "description")]
            fingerprints[name] = repr((entry.task, entry.args, entry.kwargs, entry.options, entry.schedule, of_row))
        return fingerprints

    def load(self, keys: Collection[str], *, also_disabled: bool = False) -> Iterator[Found]:  # noqa: ARG002
        """Yield those of the entries that still exist."""
        entries = self.entries
        if entries is None or not entries.keys() >= set(keys):  # a process without the lease does not scan
            entries = self._read_all()
        for key in keys:
            if entry := entries.get(key):
                yield Found(key=key, name=key, target=str(entry.task), entry=copy_entry(entry))

    def load_for_run(self, key: str) -> Found | None:
        """Return an entry even if it is disabled or was just deleted, because its run exists already."""
        if found := next(self.load([key], also_disabled=True), None):
            return found
        if deleted := self.last_seen.entries.get(key):
            return replace(deleted, entry=copy_entry(deleted.entry))
        return None

    def write(self, runs: Collection[LastRun]) -> None:
        """Store runs, so that the app shows them, and its own scheduler continues after them."""
        with self.lock:
            entries = self._read_all()
            for run in runs:
                entry = entries.get(run.key)
                if entry is not None and hasattr(entry, "model"):  # of a subclass of django-celery-beat
                    _save_model(entry, run)
                elif entry is not None and is_later(run, entry.last_run_at):
                    entry.last_run_at, entry.total_run_count = run.at, run.total
            self.scheduler.sync()
            self._read_all()  # a file has forgotten its objects, and some files can be read only in this thread

    def undo(self, before: Found, run: LastRun) -> None:
        """Undo `write` for a call that was not sent. `before` was loaded before that write, which may have failed."""
        with self.lock:
            present = next(self.load([run.key]), None)
            if present is None or not present.is_enabled:
                is_stored = _is_one_off(before.entry)  # `write` disables such a row
            else:
                is_stored = present.entry is not None and _is_last_run(run, present.entry)
            if is_stored:
                self._restore(before)

    def _restore(self, before: Found) -> None:
        if hasattr(before.entry, "model"):
            _restore_model(before.entry)
        elif entry := self._read_all().get(before.key):
            entry.last_run_at, entry.total_run_count = before.entry.last_run_at, before.entry.total_run_count
        self.sync(self.scheduler.sync)

    def sync(self, own_sync: Callable[[], None]) -> None:
        """Let the scheduler save or reload its entries, while no other thread reads them."""
        with self.lock:
            own_sync()
            if self.entries is not None:
                self._read_all()  # as in `write`

    def _read_all(self) -> dict[str, Any]:
        with self.lock:
            is_django = hasattr(self.scheduler, "Model")
            schedule = self.scheduler.all_as_schedule() if is_django else self.scheduler.schedule
            self.entries = {str(key): entry for key, entry in dict(schedule).items()}  # a key may be a UUID or a number
            return self.entries


class RedBeatReader(Reader):
    """Reads RedBeat's keys, because its `schedule` shows only the entries that are due."""

    is_shared = True

    def __init__(self, scheduler: Any, **traits: bool) -> None:
        from redbeat import schedulers  # noqa: PLC0415 - only such an app has it

        super().__init__(scheduler, **traits)
        self.redis = schedulers.get_redis(self.app)
        self.prefix = self.app.redbeat_conf.key_prefix

    def _fingerprints(self) -> dict[str, Any]:
        keys = self.redis.zrange(self.app.redbeat_conf.schedule_key, 0, -1)
        with self.redis.pipeline(transaction=False) as pipeline:
            for key in keys:
                pipeline.hmget(key, "definition", "meta")
            stored = zip(keys, pipeline.execute(), strict=True)
        fingerprints = {}
        for key, (definition, meta) in stored:
            if definition:
                # only a run stores the count: `reschedule` and the first `save` do not
                is_rescheduled = '"every"' in definition and "total_run_count" not in (meta or "")
                fingerprints[key.removeprefix(self.prefix)] = definition, meta if is_rescheduled else None
        return fingerprints

    def load(self, keys: Collection[str], *, also_disabled: bool = False) -> Iterator[Found]:  # noqa: ARG002
        from redis import RedisError  # noqa: PLC0415 - as above

        for key in keys:
            try:
                entry = self.scheduler.Entry.from_key(self.prefix + key, app=self.app)
            except RedisError:
                raise
            except Exception as exc:  # noqa: BLE001 - the definition may contain anything
                if self.redis.hexists(self.prefix + key, "definition"):
                    yield Found(key=key, name=key, target="", error=exc)
            else:
                yield Found(
                    key=key,
                    name=key,
                    target=str(entry.task),
                    entry=entry,
                    is_enabled=bool(entry.enabled),
                    is_rescheduled=not entry.total_run_count,
                )

    def write(self, runs: Collection[LastRun]) -> None:
        by_key = {run.key: run for run in runs}
        for found in self.load(by_key):
            run = by_key[found.key]
            if found.entry is not None and is_later(run, found.entry.last_run_at):
                found.entry.total_run_count = run.total - 1
                # If the app deletes the entry meanwhile, a key without a definition remains. RedBeat removes it.
                found.entry.next(last_run_at=run.at)

    def _restore(self, before: Found) -> None:
        """Write the keys directly, because RedBeat's methods replace a missing time by the present one."""
        from redbeat.decoder import RedBeatJSONEncoder  # noqa: PLC0415 - as above

        entry = before.entry
        meta = {"last_run_at": entry.last_run_at}
        if entry.total_run_count:
            meta["total_run_count"] = entry.total_run_count
        with self.redis.pipeline() as pipeline:
            pipeline.hset(entry.key, "meta", json.dumps(meta, cls=RedBeatJSONEncoder))
            pipeline.zadd(self.app.redbeat_conf.schedule_key, {entry.key: entry.score})
            pipeline.execute()


def is_later(run: LastRun, stored: datetime | None) -> bool:
    """Return whether a run is news, because a process that was frozen must not overwrite a later one."""
    return stored is None or maybe_make_aware(stored) <= run.at


def has_run(entry: Any, run: LastRun) -> bool:
    """Return whether a run has finished a one-time entry. The app may have given it a later time since."""
    clocked_time = getattr(entry.schedule, "clocked_time", None)
    return clocked_time is None or bool(clocked_time <= run.at + PRECISION)


def copy_entry(entry: Any) -> Any:
    """Return a copy with its own options, which Celery changes when it sends a call."""
    duplicate = object.__new__(type(entry))  # `copy.copy` would call the constructor with Celery's arguments
    vars(duplicate).update(vars(entry), options=copy.copy(entry.options))
    if "headers" in duplicate.options:
        duplicate.options["headers"] = copy.copy(entry.options["headers"])
    return duplicate


def _is_last_run(run: LastRun, entry: Any) -> bool:
    """Return whether an entry has stored this run. Another process may have stored a later one since."""
    stored = getattr(entry, "model", entry)
    return stored.total_run_count == run.total and is_later(run, stored.last_run_at)


def _is_one_off(entry: Any) -> bool:
    return bool(hasattr(entry, "model") and entry.model.one_off)


def _restore_model(entry: Any) -> None:
    """Give a row the last run with which its entry was loaded."""
    row = entry.model
    row.last_run_at, row.total_run_count, row.no_changes = entry.last_run_at, entry.total_run_count, True
    if row.one_off:
        row.enabled = True
        entry.save_fields = {*entry.save_fields, "enabled"}
    with contextlib.suppress(getattr(row, "DoesNotExist", LookupError)):  # the app has deleted it meanwhile
        entry.save()


def _save_model(entry: Any, run: LastRun) -> None:
    """Save through the entry, which may know more about the place of its row, such as a tenant."""
    row = entry.model
    if has_run(entry, run) if row.one_off else is_later(run, row.last_run_at):
        row.last_run_at, row.total_run_count, row.no_changes = run.at, run.total, True
        entry.save()
        if row.one_off:
            entry.is_due()  # this disables it
