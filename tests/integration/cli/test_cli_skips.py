"""Choosing a slot by its day, and the warning about skips that a change removes."""

from datetime import UTC, datetime, timedelta

import pytest

DAY = f"{datetime.now(UTC) + timedelta(days=3):%Y-%m-%d}"
IN_UTC = ("--timezone", "UTC")


@pytest.fixture
def create(ask):
    return lambda cron: ask("tasks", "create", "--name", "pay", "--target", "debug.echo", "--cron", cron)


def test_a_day_selects_its_only_slot(ask, create):
    create("0 9 * * *")
    for _ in range(2):
        [skip] = ask("tasks", "skip", "pay", "--slot", DAY, *IN_UTC)["skips"]
        assert skip["slot"] == f"{DAY}T09:00:00.000Z"
    assert not ask("tasks", "unskip", "pay", "--slot", DAY, *IN_UTC).get("skips")


def test_a_day_with_several_slots_selects_only_its_midnight(ask, punctual, create):
    create("0 9,17 * * *")
    assert f'as in "{DAY} 09:00"' in punctual("tasks", "skip", "pay", "--slot", DAY, *IN_UTC, code=1).stderr
    ask("tasks", "change", "pay", "--cron", "0 0,9 * * *")
    assert ask("tasks", "skip", "pay", "--slot", DAY, *IN_UTC)["skips"][0]["slot"] == f"{DAY}T00:00:00.000Z"


def test_a_wrong_local_time_mentions_the_zone(punctual, create):
    create("0 9 * * *")
    assert "--timezone chooses" in punctual("tasks", "skip", "pay", "--slot", f"{DAY} 09:07", code=1).stderr


def test_a_change_warns_only_if_it_removes_a_skip(ask, punctual, create):
    create("0 9 * * *")
    ask("tasks", "skip", "pay", "--slot", DAY, *IN_UTC)
    assert "no longer" not in punctual("tasks", "change", "pay", "--cron", "0 9,17 * * *").stderr
    warning = f"The skip of {DAY}T09:00:00.000Z no longer applies."
    assert warning in punctual("tasks", "change", "pay", "--cron", "30 7 * * *").stderr


def test_apply_warns_if_it_removes_a_skip(ask, punctual, tmp_path):
    def apply(hour):
        entry = f"{{name: pay, target: debug.echo, schedule: {{type: cron, expression: '0 {hour} * * *'}}}}"
        (tmp_path / "tasks.yaml").write_text(f"- {entry}")
        return punctual("apply", str(tmp_path), "--owner", "hr").stderr

    apply(9)
    ask("tasks", "skip", "pay", "--slot", DAY, *IN_UTC)
    assert "warning: pay: The skip of" in apply(10)
