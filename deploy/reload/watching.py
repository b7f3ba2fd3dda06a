"""Notices changes of the task modules and the settings, for `punctual server --watch`."""

import threading
from collections.abc import Collection
from pathlib import Path

from deploy.local import module_check, supervisor
from deploy.local.settings import settings_file


class Watcher:
    """Watches the Python files in each folder from which the task modules import.

    It watches folders, because editors replace files, and because a missing module may be added. It leaves out their
    subfolders, which may hold a virtual environment or the database.
    """

    def __init__(self, data: Path) -> None:
        self.settings = settings_file.path(data).resolve()
        self.folders: set[Path] = set()
        self.has_changed = threading.Event()
        self.stopping = threading.Event()
        self.threads: list[threading.Thread] = []

    def add(self, modules: module_check.Result) -> None:
        """Also watch the folders of these modules."""
        wanted = {Path.cwd(), self.settings.parent, *(file.resolve().parent for file in modules.files)}
        if new := wanted - self.folders:
            self.folders |= new
            thread = threading.Thread(target=self._watch, args=(new,), name="watcher", daemon=True)
            thread.start()
            self.threads.append(thread)

    def take_change(self) -> bool:
        """Return whether a file has changed since the last call."""
        if not self.has_changed.is_set():
            return False
        self.has_changed.clear()
        return True

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:  # Python may crash if it ends while a thread is in the library
            thread.join()

    def _watch(self, folders: Collection[Path]) -> None:
        import watchfiles  # noqa: PLC0415 - other servers do not need its memory

        try:
            for _ in watchfiles.watch(*folders, watch_filter=self._matters, recursive=False, stop_event=self.stopping):
                self.has_changed.set()
        except (OSError, RuntimeError) as exc:
            supervisor.print_event("warning:", f"cannot watch the files: {exc}. Run `punctual reload` after a change")

    def _matters(self, _change: object, name: str) -> bool:
        path = Path(name)
        return path == self.settings or (path.suffix == ".py" and not path.name.startswith("."))
