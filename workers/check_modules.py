"""The program `check-modules`, which imports the task modules without starting a worker.

`deploy.server.running.children.module_check` runs it, and reads its report.
"""

import json
import os
import sys
import traceback
from pathlib import Path
from types import ModuleType

import workers.main  # task modules must find Celery configured as in a worker
from app.broker.celery_app import celery_app
from workers import import_path, task_modules
from workers.node import announcements


def main() -> None:
    """Check the modules as a worker does. With the path of a file, write the result to it."""
    if sys.argv[1:]:
        _write_report(Path(sys.argv[1]))
        sys.stdout.flush()
        os._exit(0)  # a module may have started a thread that never ends
    task_modules.load()
    sys.stderr.writelines(f"punctual: warning: {warning}\n" for warning in task_modules.warnings())


def _write_report(path: Path) -> None:
    files: set[str] = set()

    def write(**report: object) -> None:
        path.write_text(json.dumps(report), encoding="utf-8")

    def add_failed_files(exc: BaseException) -> None:  # their modules are not in `sys.modules`
        files.update(frame.filename for frame in traceback.extract_tb(exc.__traceback__))
        if isinstance(exc, SyntaxError) and exc.filename:
            files.add(exc.filename)

    workers.main.load_built_in_targets()
    links = import_path.resolve_links()
    own_modules = set(sys.modules)
    problems = task_modules.load(
        skips_broken=True, on_import=lambda name: write(importing=name), on_error=add_failed_files
    )
    modules = [module for name, module in tuple(sys.modules.items()) if name not in own_modules]
    files.update(vars(module).get("__file__") or "" for module in modules if type(module) is ModuleType)
    write(
        problems=problems,
        warnings=task_modules.warnings(),
        files=sorted(filter(task_modules.is_users_file, files)),
        links=links,
        offer=announcements.describe_offer(tuple(celery_app.tasks.values()), problems).to_json(),
    )
