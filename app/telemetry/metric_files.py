"""Stores the values of metrics in the files that prometheus_client's `MultiProcessCollector` reads.

The library's own class takes the folder from PROMETHEUS_MULTIPROC_DIR, which belongs to the user's code. It also ends
its process if that folder is full. Here, a value that has no room is dropped, and deleted files start again at zero.
"""

import os
import threading
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, ClassVar

from prometheus_client import values
from prometheus_client.mmap_dict import MmapedDict, mmap_key

CHECK_INTERVAL = 1.0
"""Seconds between two checks whether the files still exist, and have room again."""

INITIAL_SIZE = 16 * 1024
HEADER_SIZE = 8
ENTRY_OVERHEAD = 28
"""Bytes that the library stores with a key at most: its length, padding, the value and a timestamp."""

lock = threading.Lock()
"""Guards all files of this process."""

_library_class: Callable[[], Any] = cache(values.MultiProcessValue)


class _File:
    """A file whose pages are all allocated, because access to a sparse page raises SIGBUS if there is no room."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.values: Any = None
        self.keys: set[str] = set()
        self.inode = self.size = 0
        self.used = HEADER_SIZE
        self.has_failed = False

    def read(self, key: str) -> float:
        if not self._add(key):
            return 0.0
        return float(self.values.read_value(key)[0])

    def write(self, key: str, value: float, timestamp: float) -> None:
        if self._add(key):
            self.values.write_value(key, value, timestamp)

    def is_intact(self) -> bool:
        """Return whether the file has all keys, and a scrape can find it."""
        try:
            return not self.has_failed and self.path.stat().st_ino == self.inode
        except OSError:
            return False

    def close(self) -> None:
        if self.values:
            self.values.close()

    def _add(self, key: str) -> bool:
        """Make room for a key. Return False if there is none."""
        if key in self.keys:
            return True
        if self.has_failed:
            return False
        try:
            if self.values is None:
                self._open()
            while key not in self.keys and self.used + len(key) + ENTRY_OVERHEAD > self.size:
                self._grow()
        except OSError:
            self.has_failed = True
            return key in self.keys
        if key not in self.keys:
            self._note(key)
            self.values.read_value(key)  # stores it
        return True

    def _note(self, key: str) -> None:
        self.keys.add(key)
        self.used += len(key) + ENTRY_OVERHEAD  # a key is JSON, in ASCII

    def _open(self) -> None:
        if not self.path.exists():
            new_path = self.path.with_name(f".{self.path.name}")  # hidden, because an empty file would fail a scrape
            new_path.write_bytes(bytes(INITIAL_SIZE))
            new_path.rename(self.path)
        self._map()
        for key, _, _ in self.values.read_all_values():
            self._note(key)

    def _grow(self) -> None:
        """Double the file before the library does, which would only add sparse pages."""
        with self.path.open("r+b") as file:
            if os.fstat(file.fileno()).st_ino != self.inode:
                raise FileNotFoundError(self.path)
            file.seek(self.size)
            file.write(bytes(self.size))
        self._map()

    def _map(self) -> None:
        # The library would create a sparse file if the path were deleted just now, so it gets the open file.
        with self.path.open("r+b") as file:
            mapped = MmapedDict(os.dup(file.fileno()))  # type: ignore[no-untyped-call]
            status = os.fstat(file.fileno())
        self.close()
        self.values, self.inode, self.size = mapped, status.st_ino, status.st_size


class Value:
    """One number of a metric, with the interface of `prometheus_client.values.ValueClass`."""

    locate: ClassVar[Callable[[], tuple[Path, str]]]
    """Returns the folder and the name of this process. Both can change after a fork."""

    claim_folder: ClassVar[Callable[[], bool]]
    """Creates that folder if it is missing. Returns whether this process may use it."""

    _checked_at: ClassVar[float] = 0.0
    _location: ClassVar[tuple[Path, str] | None] = None
    _files: ClassVar[dict[str, _File]] = {}
    _all: ClassVar[list["Value"]] = []
    _multiprocess = True

    def __init__(self, kind: str, *identity: Any, multiprocess_mode: str = "") -> None:
        self.kind = f"gauge_{multiprocess_mode}" if kind == "gauge" else kind
        self.key = mmap_key(*identity)
        self.in_project: Any = None
        """The same value in the project's folder, if it is a metric of a project that collects its own."""
        project_folder = os.environ.get("PROMETHEUS_MULTIPROC_DIR")
        if project_folder and not identity[0].startswith("punctual_") and os.access(project_folder, os.W_OK):
            self.in_project = _library_class()(kind, *identity, multiprocess_mode=multiprocess_mode)
        Value._all.append(self)
        self.get()  # adds the key, so that a scrape shows 0

    def inc(self, amount: float) -> None:
        with lock:
            file = self._file()
            file.write(self.key, file.read(self.key) + amount, 0.0)
        if self.in_project:
            self.in_project.inc(amount)

    def set(self, value: float, timestamp: float | None = None) -> None:
        with lock:
            self._file().write(self.key, value, timestamp or 0.0)
        if self.in_project:
            self.in_project.set(value, timestamp)

    def get(self) -> float:
        with lock:
            return self._file().read(self.key)

    def set_exemplar(self, _exemplar: Any) -> None:
        """Do nothing, because the files have no exemplars."""

    def get_exemplar(self) -> None:
        return None

    def _file(self) -> _File:
        location = Value.locate()
        if location != Value._location:
            Value._move_to(location)
        elif time.monotonic() > Value._checked_at + CHECK_INTERVAL:
            Value._repair(location)
        return Value._file_of(self.kind, location)

    @classmethod
    def _file_of(cls, kind: str, location: tuple[Path, str]) -> _File:
        if kind not in cls._files:
            folder, process = location
            cls._files[kind] = _File(folder / f"{kind}_{process}.db")
            cls._files[kind].has_failed = not cls.claim_folder()
        return cls._files[kind]

    @classmethod
    def _repair(cls, location: tuple[Path, str]) -> None:
        cls._checked_at = time.monotonic()
        if not all(file.is_intact() for file in cls._files.values()):
            cls._move_to(location)

    @classmethod
    def _move_to(cls, location: tuple[Path, str]) -> None:
        """Close the present files, and add all keys to new ones, because a histogram needs its empty buckets too."""
        cls._location, cls._checked_at = location, time.monotonic()
        while cls._files:
            cls._files.popitem()[1].close()
        for value in cls._all:
            cls._file_of(value.kind, location).read(value.key)
