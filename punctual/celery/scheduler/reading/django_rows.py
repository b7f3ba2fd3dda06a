"""Reads the table of django-celery-beat, or that of an app's subclass."""

import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from punctual.celery.scheduler.reading.readers import Found, LastRun, Reader, copy_entry, has_run

RUN_COLUMNS = frozenset({"last_run_at", "total_run_count", "date_changed", "last_updated"})
"""The columns that change without an edit of the definition."""

SCHEDULE_TABLES = frozenset({"interval", "crontab", "solar", "clocked"})

MAX_SELECTION_AGE = 1.0
"""Seconds for which calls share one reading of all selected rows."""


class DjangoReader(Reader):
    """Compares the plain values of all rows, because `update()` and SQL change neither marker nor `date_changed`."""

    is_shared = True

    def __init__(self, scheduler: Any, **traits: bool) -> None:
        from django import conf, db  # noqa: PLC0415 - only such an app has it

        super().__init__(scheduler, **traits)
        self.db, self.uses_zones = db, conf.settings.USE_TZ
        self.model = scheduler.Model
        self.columns = ["pk"]
        self.relations = []
        for field in self.model._meta.concrete_fields:  # noqa: SLF001 - Django's public name
            if field.is_relation and field.name in SCHEDULE_TABLES:
                related = field.related_model._meta.concrete_fields  # noqa: SLF001 - as above
                self.columns += [f"{field.name}__{each.name}" for each in related if not each.primary_key]
                self.relations.append(field.name)
            elif not field.primary_key and field.name not in RUN_COLUMNS:
                self.columns.append(field.attname)

    def marker(self) -> object:
        try:
            return self.scheduler.Changes.last_change()
        except self.db.Error:
            self.db.connections.close_all()  # the next query connects again
            raise

    def _fingerprints(self) -> dict[str, Any]:
        query = self.model.objects.order_by().values_list(*self.columns)
        # without Django's conversion of each value, which would take most of the time
        with self.db.connections[query.db].cursor() as cursor:
            cursor.execute(*query.query.get_compiler(query.db).as_sql())
            rows = cursor.fetchall()
        to_key = self.model._meta.pk.to_python  # noqa: SLF001 - as above
        return {str(row[0] if isinstance(row[0], int) else to_key(row[0])): row for row in rows}

    def _names(self, fingerprints: Mapping[str, Any]) -> Mapping[str, str]:
        column = self.columns.index("name")
        return {key: row[column] for key, row in fingerprints.items()}

    def load(self, keys: Collection[str], *, also_disabled: bool = False) -> Iterator[Found]:
        for row in self.model.objects.filter(pk__in=list(keys)).select_related(*self.relations):
            names = {"key": str(row.pk), "name": row.name, "target": row.task}
            if not row.enabled and not also_disabled:
                yield Found(**names, is_enabled=False)
                continue
            try:
                entry = self.scheduler.Entry(row, app=self.app)  # it disables a row with invalid arguments
            except self.db.Error:
                raise
            except Exception as exc:  # noqa: BLE001 - a row may contain anything
                yield Found(**names, error=exc)
            else:
                yield Found(key=str(row.pk), name=entry.name, target=entry.task, entry=entry, is_enabled=row.enabled)

    def write(self, runs: Collection[LastRun]) -> None:
        by_key = {run.key: run for run in runs}
        rows = self.model.objects.filter(pk__in=list(by_key))
        for row in rows.filter(one_off=True):
            self._finish(row, by_key[str(row.pk)])
        with self.db.transaction.atomic(using=rows.db):
            for run in runs:
                at = self._stored(run.at)
                # a process that was frozen must not overwrite a later run
                recurring = self.model.objects.filter(pk=run.key, one_off=False).exclude(last_run_at__gt=at)
                recurring.update(last_run_at=at, total_run_count=run.total)

    def _finish(self, row: Any, run: LastRun) -> None:
        """Disable a one-time row with the scheduler's own code."""
        if not row.enabled:
            return
        entry = self.scheduler.Entry(row, app=self.app)
        if has_run(entry, run):
            row.last_run_at, row.total_run_count = self._stored(run.at), max(run.total, 1)
            entry.is_due()

    def _stored(self, at: datetime) -> datetime:
        return at if self.uses_zones else at.astimezone(UTC).replace(tzinfo=None)


class SelectionReader(Reader):
    """Reads the rows that the app's own `enabled_models` returns. It may change them, or find them in other tables.

    The other rows of the usual table count as disabled.
    """

    is_shared = True

    def __init__(self, scheduler: Any, **traits: bool) -> None:
        super().__init__(scheduler, **traits)
        self.table = DjangoReader(scheduler, **traits)
        self.row_names: dict[str, str] = {}
        self.read_at = 0.0

    def marker(self) -> object:
        return self.table.marker()

    def scan(self) -> Mapping[str, object]:
        with self.lock:  # the names must be of the same reading as the entries
            return super().scan()

    def _fingerprints(self) -> dict[str, Any]:
        selected = super()._fingerprints()
        return self.row_names | selected

    def _names(self, _fingerprints: Mapping[str, Any]) -> Mapping[str, str]:
        return self.row_names | {key: entry.name for key, entry in (self.entries or {}).items()}

    def load(self, keys: Collection[str], *, also_disabled: bool = False) -> Iterator[Found]:
        entries = self.entries
        # a process without the lease sends calls too, but does not scan
        is_outdated = time.monotonic() - self.read_at > MAX_SELECTION_AGE or any(
            key not in (entries or ()) for key in keys
        )
        if entries is None or (also_disabled and is_outdated):
            entries = self._read_all()
        unselected = []
        for key in keys:
            if entry := entries.get(key):
                yield Found(
                    key=key, name=entry.name, target=entry.task, entry=copy_entry(entry), is_enabled=entry.model.enabled
                )
            elif key in self.row_names:
                unselected.append(key)
        for found in self.table.load(unselected, also_disabled=also_disabled):
            yield replace(found, is_enabled=False)

    def _read_all(self) -> dict[str, Any]:
        with self.lock:
            selected = self.scheduler.all_as_schedule()
            self.row_names = {str(pk): name for pk, name in self.table.model.objects.values_list("pk", "name")}
            entries = {}
            for name, entry in selected.items():
                key = str(entry.model.pk)
                if self.row_names.get(key) != name:  # the tables of tenants repeat primary keys
                    key = f"name:{name}"
                elif entry.options.get("headers", {}).get("_all_tenants_only"):
                    # tenant-schemas-celery starts such an entry without this header, and adds it when it reads the row
                    # again. The calls for all tenants would then run in the public schema.
                    entry.options["headers"].pop("_schema_name", None)
                entries[key] = entry
            self.entries, self.read_at = entries, time.monotonic()
            return entries
