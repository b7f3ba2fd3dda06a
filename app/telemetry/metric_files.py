"""Stores the values of metrics in the files that prometheus_client's `MultiProcessCollector` reads.

The library's own class takes the folder from PROMETHEUS_MULTIPROC_DIR, which belongs to the user's code.
"""

import os
import threading
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, ClassVar

from prometheus_client import values
from prometheus_client.mmap_dict import MmapedDict, mmap_key

lock = threading.Lock()
"""Guards all files of this process."""

_library_class: Callable[[], Any] = cache(values.MultiProcessValue)


class Value:
    """One number of a metric, with the interface of `prometheus_client.values.ValueClass`."""

    locate: ClassVar[Callable[[], tuple[Path, str]]]
    """Returns the folder and the name of this process. Both can change after a fork."""

    _location: ClassVar[tuple[Path, str] | None] = None
    _files: ClassVar[dict[str, Any]] = {}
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
            value, _ = file.read_value(self.key)
            file.write_value(self.key, value + amount, 0.0)
        if self.in_project:
            self.in_project.inc(amount)

    def set(self, value: float, timestamp: float | None = None) -> None:
        with lock:
            self._file().write_value(self.key, value, timestamp or 0.0)
        if self.in_project:
            self.in_project.set(value, timestamp)

    def get(self) -> float:
        with lock:
            value, _ = self._file().read_value(self.key)
        return float(value)

    def set_exemplar(self, _exemplar: Any) -> None:
        """Do nothing, because the files have no exemplars."""

    def get_exemplar(self) -> None:
        return None

    def _file(self) -> Any:
        location = Value.locate()
        if location != Value._location:
            Value._move_to(location)
        if self.kind not in self._files:
            folder, process = location
            self._files[self.kind] = MmapedDict(str(folder / f"{self.kind}_{process}.db"))  # type: ignore[no-untyped-call]
        return self._files[self.kind]

    @classmethod
    def _move_to(cls, location: tuple[Path, str]) -> None:
        """Close the parent's files, and add all keys to new ones, because a histogram needs its empty buckets too."""
        cls._location = location
        while cls._files:
            cls._files.popitem()[1].close()
        for value in cls._all:
            cls._file(value).read_value(value.key)
