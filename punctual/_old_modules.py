"""The names that modules of this package had in earlier releases. Importing one returns the moved module itself."""

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

NEW_NAMES = {
    "punctual.blanks": "punctual.text.blanks",
    "punctual.durations": "punctual.text.durations",
    "punctual.output": "punctual.execution.output",
    "punctual.program_marks": "punctual.execution.program_marks",
    "punctual.results": "punctual.execution.results",
    "punctual.signatures": "punctual.execution.signatures",
    "punctual.text_files": "punctual.text.text_files",
    "punctual.weekdays": "punctual.text.weekdays",
    "punctual.celery.beat_calls": "punctual.celery.calling.beat_calls",
    "punctual.celery.caller": "punctual.celery.calling.caller",
    "punctual.celery.cancelled_runs": "punctual.celery.claiming.cancelled_runs",
    "punctual.celery.capture": "punctual.celery.reporting.capture",
    "punctual.celery.claimer": "punctual.celery.claiming.claimer",
    "punctual.celery.claims": "punctual.celery.claiming.claims",
    "punctual.celery.deferral": "punctual.celery.deferring.deferral",
    "punctual.celery.deferred_queue": "punctual.celery.deferring.deferred_queue",
    "punctual.celery.gate": "punctual.celery.claiming.gate",
    "punctual.celery.reporter": "punctual.celery.reporting.reporter",
    "punctual.celery.reports": "punctual.celery.reporting.reports",
    "punctual.celery.routes": "punctual.converters.routes",
    "punctual.celery.sender": "punctual.celery.reporting.sender",
    "punctual.celery.sending": "punctual.celery.calling.sending",
    "punctual.celery.unanswered": "punctual.celery.reporting.unanswered",
    "punctual.cli.apply": "punctual.cli.commands.files.apply",
    "punctual.cli.audit": "punctual.cli.commands.audit",
    "punctual.cli.audit_chain": "punctual.cli.commands.audit_chain",
    "punctual.cli.calendars": "punctual.cli.commands.calendars",
    "punctual.cli.completion": "punctual.cli.commands.completion",
    "punctual.cli.field_help": "punctual.cli.commands.tasks.field_help",
    "punctual.cli.filters": "punctual.cli.commands.tasks.filters",
    "punctual.cli.forecast": "punctual.cli.commands.forecast",
    "punctual.cli.import_export": "punctual.cli.commands.files.importing",
    "punctual.cli.keys": "punctual.cli.commands.keys",
    "punctual.cli.limits": "punctual.cli.commands.limits",
    "punctual.cli.notifications": "punctual.cli.commands.notifications",
    "punctual.cli.runs": "punctual.cli.commands.runs",
    "punctual.cli.server": "punctual.cli.commands.server",
    "punctual.cli.status": "punctual.cli.commands.status",
    "punctual.cli.task_options": "punctual.cli.commands.tasks.task_options",
    "punctual.cli.tasks": "punctual.cli.commands.tasks.tasks",
    "punctual.cli.versions": "punctual.cli.commands.tasks.versions",
    "punctual.cli.importers.app_code": "punctual.converters.app_code",
    "punctual.cli.importers.celery_app": "punctual.cli.importers.from_beat.celery_app",
    "punctual.cli.importers.celery_beat": "punctual.converters.celery_beat",
    "punctual.cli.importers.django_celery_beat": "punctual.cli.importers.from_beat.django_celery_beat",
    "punctual.cli.importers.django_fixtures": "punctual.cli.importers.from_beat.django_fixtures",
    "punctual.cli.importers.django_rows": "punctual.cli.importers.from_beat.django_rows",
    "punctual.cli.importers.fixed_offsets": "punctual.converters.fixed_offsets",
    "punctual.cli.importers.redbeat_entries": "punctual.cli.importers.from_beat.redbeat_entries",
    "punctual.cli.importers.from_beat.app_code": "punctual.converters.app_code",
    "punctual.cli.importers.from_beat.celery_beat": "punctual.converters.celery_beat",
    "punctual.cli.importers.from_beat.fixed_offsets": "punctual.converters.fixed_offsets",
}
"""The present name of each moved module, by its old name."""


class Importer:
    """A finder and loader for `sys.meta_path`. It imports a module only on demand, because some need Celery."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:  # noqa: ARG002
        if name not in NEW_NAMES:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # `importlib.abc` is slow to import

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace the empty module. An import returns the entry that `sys.modules` has afterwards."""
        sys.modules[module.__name__] = importlib.import_module(NEW_NAMES[module.__name__])


def install() -> None:
    """Add the importer after all others, so that it only sees the names that they do not find."""
    sys.meta_path.append(Importer())
