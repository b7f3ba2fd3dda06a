"""The limit below which a disk is nearly full."""

import json
import shutil
from types import SimpleNamespace

import pytest

from app.monitoring import disks

MB, GB = 10**6, 10**9


@pytest.fixture
def disk(monkeypatch):
    usage = SimpleNamespace()
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    return usage


@pytest.mark.parametrize(
    ("total", "free", "is_short"),
    [
        (300 * MB, 150 * MB, False),
        (300 * MB, 40 * MB, True),
        (4 * GB, 600 * MB, False),
        (4 * GB, 300 * MB, True),
        (4000 * GB, 5 * GB, False),
        (4000 * GB, 900 * MB, True),
    ],
)
def test_the_limit_fits_the_size_of_the_disk(tmp_path, disk, total, free, is_short):
    disk.total, disk.free = total, free
    assert bool(disks.find_shortage(tmp_path)) == is_short


def test_a_disk_that_stays_near_the_limit_has_one_shortage(tmp_path, disk, monkeypatch):
    monkeypatch.setenv(disks.FOLDERS_VARIABLE, json.dumps([str(tmp_path)]))
    watch, disk.total, seen = disks.Watch(), 100 * GB, []
    for free in (1010, 990, 1010, 500, 1300):
        disk.free = free * MB
        seen.append(watch.announcement())
    assert seen[1]
    assert seen == [{}, seen[1], seen[1], seen[1], {}]
