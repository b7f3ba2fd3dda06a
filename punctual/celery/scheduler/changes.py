"""Finds the entries that have changed since the last scan."""

import time
from collections.abc import Collection, Iterable, Mapping

from punctual.celery.scheduler.reading.items import Converter, Item
from punctual.celery.scheduler.reading.readers import Reader

MIN_SCAN_INTERVAL = 1.0

IDLE_SHARE = 0.035
"""The share of a processor that scans may use while the marker shows no edit."""

BUSY_SHARE = 0.25
"""The share of time that scans may use while it shows edits."""

MAX_SCAN_INTERVAL = 60.0


class Changes:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.fingerprints: Mapping[str, object] = {}
        self.dirty: dict[str, None] = {}
        """The keys to convert. The newest comes first, so that an edit does not wait for a first reading."""
        self.digests: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.marker: object = None
        self.scanned_at = 0.0
        self.idle_scan_at = self.busy_scan_at = 0.0

    @property
    def keys(self) -> Collection[str]:
        return self.fingerprints.keys()

    def begin(self, saved: Mapping[str, str]) -> None:
        """Scan at once, and convert each entry again that Punctual does not have in its present form."""
        self.idle_scan_at = 0.0
        self.add([key for key in self.fingerprints if key not in saved or saved[key] != self.digests.get(key)])

    def add(self, keys: Iterable[str]) -> None:
        for key in keys:
            self.dirty.pop(key, None)
            if key in self.fingerprints:
                self.dirty[key] = None

    def poll(self) -> Collection[str]:
        """Scan if it is time. Return the keys that have vanished."""
        now = time.monotonic()
        marker = self.reader.marker()  # first, so that an edit during the scan causes another one
        if now < (self.idle_scan_at if marker == self.marker else min(self.busy_scan_at, self.idle_scan_at)):
            return ()
        processor_time = time.thread_time()
        previous, present = self.fingerprints, self.reader.scan()
        self.fingerprints, self.marker, self.scanned_at = present, marker, now
        vanished: Collection[str] = ()
        if present != previous:
            vanished = previous.keys() - present.keys()
            self.add([*vanished, *(key for key, value in present.items() if previous.get(key) != value)])
        for key in vanished:
            self.digests.pop(key, None)
            self.names.pop(key, None)
        busy_interval = (time.monotonic() - now) / BUSY_SHARE
        idle_interval = max((time.thread_time() - processor_time) / IDLE_SHARE, busy_interval, MIN_SCAN_INTERVAL)
        self.busy_scan_at = now + min(busy_interval, MAX_SCAN_INTERVAL)
        self.idle_scan_at = now + min(idle_interval, MAX_SCAN_INTERVAL)
        return vanished

    def convert_some(self, converter: Converter, limit: int) -> list[Item]:
        keys = [self.dirty.popitem()[0] for _ in range(min(limit, len(self.dirty)))]
        for key in keys:
            self.digests.pop(key, None)  # if loading fails, `begin` finds the key again
        items = [converter.convert(found) for found in self.reader.load(keys)] if keys else []
        for item in items:
            self.digests[item.fields["key"]] = item.fields["digest"]
            self.names[item.fields["key"]] = item.fields["name"]
        return items
