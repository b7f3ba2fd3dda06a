"""Notices changes of the task modules and the settings, for `punctual server --watch`."""

import threading
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from deploy.server import supervisor
from deploy.server.folder import settings_file
from deploy.server.running.children import module_check

FOLDER_CHECK_INTERVAL_MS = 500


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
        is_renewed = False
        try:
            while not self.stopping.is_set():
                with suppress(FileNotFoundError):  # a folder was deleted between its listing and the start of the watch
                    self._watch_until_replaced(folders, is_renewed=is_renewed)
                is_renewed = True
                self.stopping.wait(supervisor.POLL_INTERVAL)
        except (OSError, RuntimeError) as exc:
            supervisor.print_event("warning:", f"cannot watch the files: {exc}. Run `punctual reload` after a change")

    def _watch_until_replaced(self, folders: Collection[Path], *, is_renewed: bool) -> None:
        """Return when a folder is deleted, renamed or created, because the system watches a folder and not its name."""
        import watchfiles  # noqa: PLC0415 - other servers do not need its memory

        present = _find_inodes(folders)
        deletions = {(watchfiles.Change.deleted, str(folder)) for folder in present}
        for changes in watchfiles.watch(
            *present,
            watch_filter=None,
            recursive=False,
            stop_event=self.stopping,
            rust_timeout=FOLDER_CHECK_INTERVAL_MS,
            yield_on_timeout=True,
        ):
            # a new folder may get the inode of the deleted one
            if changes & deletions or _find_inodes(folders) != present:
                return
            # A replacement counts only once the new watch works, so that the reload sees the saves in between.
            if is_renewed or any(self._matters(Path(name)) for _, name in changes):
                self.has_changed.set()
            is_renewed = False

    def _matters(self, path: Path) -> bool:
        return path == self.settings or (path.suffix == ".py" and not path.name.startswith("."))


def _find_inodes(folders: Collection[Path]) -> dict[Path, int]:
    inodes = {}
    for folder in folders:
        with suppress(OSError):
            inodes[folder] = folder.stat().st_ino
    return inodes
