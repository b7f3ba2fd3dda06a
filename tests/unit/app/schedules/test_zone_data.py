"""Every process uses the pinned time zone database, whatever zone files the machine has."""

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from importlib import resources

import pytest
from support.stores import ROOT

from app import schedules

NEW_YEAR = datetime(2027, 1, 1, tzinfo=UTC)
SETTINGS = {
    "DATABASE_URL": "postgresql+psycopg://nobody@127.0.0.1:1/test",
    "REDIS_URL": "redis://127.0.0.1:1",
    "BROKER_URL": "redis://127.0.0.1:1",
    "SECRET_KEY": "s" * 40,
    "PUNCTUAL_ADMIN_KEY": "k" * 40,
}


def slots_at_nine(zone):
    schedule = schedules.parse({"type": "cron", "expression": "0 9 * * *", "timezone": zone}, now=NEW_YEAR)
    table = schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule)
    return [f"{table.next_after(NEW_YEAR + timedelta(days=day)):%Y-%m-%d %H:%M}" for day in range(0, 400, 30)]


def aliases():
    """Return the second names of zones, each with the first name of its zone."""
    lines = resources.files("tzdata").joinpath("zoneinfo", "tzdata.zi").read_text().splitlines()
    return [(line.split()[2], line.split()[1]) for line in lines if line.startswith("L ")]


@pytest.mark.parametrize(
    ("zone", "hour"),
    [
        ("America/Vancouver", 16),
        ("America/Edmonton", 15),
        ("America/Winnipeg", 14),
        ("Africa/Casablanca", 9),
        ("America/Havana", 13),
    ],
)
def test_zones_whose_rules_changed_recently_follow_the_new_rules(zone, hour):
    assert slots_at_nine(zone)[0] == f"2027-01-01 {hour:02}:00"


def test_both_names_of_a_zone_have_the_same_slots():
    pairs = aliases()
    assert ("Canada/Pacific", "America/Vancouver") in pairs
    assert [pair for pair in pairs if slots_at_nine(pair[0]) != slots_at_nine(pair[1])] == []


@pytest.mark.parametrize("entry", ["web.main", "beat.main", "workers.main", "drill.reference_cron"])
def test_a_process_uses_the_pinned_database_even_if_it_has_read_old_zone_files(entry, tmp_path):
    (tmp_path / "America").mkdir()
    stale = resources.files("tzdata").joinpath("zoneinfo", "Asia", "Tokyo").read_bytes()
    (tmp_path / "America" / "Vancouver").write_bytes(stale)
    code = f"""
from datetime import datetime
from zoneinfo import ZoneInfo
noon = datetime(2027, 1, 1, 12)
print(noon.replace(tzinfo=ZoneInfo("America/Vancouver")).isoformat())
import {entry}
print(noon.replace(tzinfo=ZoneInfo("America/Vancouver")).isoformat())
"""
    environ = os.environ | SETTINGS | {"PYTHONTZPATH": str(tmp_path)}
    result = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, env=environ, check=True, capture_output=True, text=True
    )
    assert result.stdout.split() == ["2027-01-01T12:00:00+09:00", "2027-01-01T12:00:00-07:00"]


def test_no_process_starts_with_an_outdated_time_zone_database():
    code = "import tzdata; tzdata.IANA_VERSION = '2025b'; import app"
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False, capture_output=True, text=True)
    assert result.returncode == 1
    assert "punctual: tzdata 2025b is outdated" in result.stderr
