"""Reads the table of django-celery-beat, or that of an app's subclass."""

from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from punctual.celery.scheduler.reading.readers import Found, LastRun, Reader, has_run

RUN_COLUMNS = frozenset({"last_run_at", "total_run_count", "date_changed", "last_updated"})
"""The columns that change without an edit of the definition."""

SCHEDULE_TABLES = frozenset({"interval", "crontab", "solar", "clocked"})


class DjangoReader(Reader):
    """Compares the plain values of all rows, because `update()` and SQL change neither marker nor `date_changed`."""

    is_shared = True

    def __init__(self, scheduler: Any, **traits: bool) -> None:
        from django import conf, db  # noqa: PLC0415 - only such an app has it

        super().__init__(scheduler, **traits)
        self.db, self.uses_zones = db, conf.settings.USE_TZ
        self.model = scheduler.Model
        self.selected: set[Any] | None = None
        """The rows that the app's own code has chosen, if it has such code."""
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

    def scan(self) -> Mapping[str, object]:
        query = self.model.objects.order_by().values_list(*self.columns)
        # without Django's conversion of each value, which would take most of the time
        with self.db.connections[query.db].cursor() as cursor:
            cursor.execute(*query.query.get_compiler(query.db).as_sql())
            rows = cursor.fetchall()
        to_key = self.model._meta.pk.to_python  # noqa: SLF001 - as above
        if not self.has_own_selection:
            return {str(row[0] if isinstance(row[0], int) else to_key(row[0])): row for row in rows}
        selected = self.selected = {row.pk for row in self.scheduler.enabled_models()}
        return {str(to_key(row[0])): (row, to_key(row[0]) in selected) for row in rows}

    def load(self, keys: Collection[str], *, also_disabled: bool = False) -> Iterator[Found]:
        for row in self.model.objects.filter(pk__in=list(keys)).select_related(*self.relations):
            is_enabled = row.enabled and (self.selected is None or row.pk in self.selected)
            names = {"key": str(row.pk), "name": row.name, "target": row.task}
            if not is_enabled and not also_disabled:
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

    def _stored(self, time: datetime) -> datetime:
        return time if self.uses_zones else time.astimezone(UTC).replace(tzinfo=None)
