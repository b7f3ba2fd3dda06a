"""Which stored tasks the check before a reload names. `acceptance/test_reload.py` has the command."""

import os
import socket

import pytest
from pydantic import SecretStr
from support.system.worker import TARGETS, Worker

from app import errors, settings
from deploy.server.running.reloading import task_check
from workers.node import announcements
from workers.targets import debug

YEARLY = {"type": "cron", "expression": "0 0 29 2 *"}


@pytest.fixture
def local(system):
    """Return the system with workers of this machine."""
    for number, worker in enumerate(system.workers):
        worker.stop()
        name = f"local{number}@{socket.gethostname()}"
        system.workers[number] = Worker(system.broker, name, shard=worker.shard)
    system.work()
    return system


def compare(targets, channels=None):
    offer = announcements.describe_offer(targets, {}).to_json()
    return task_check.compare(settings.load(), offer, [os.getpid()], channels)


@pytest.mark.parametrize("shard_count", [1, 2])
def test_the_active_tasks_of_one_cause_share_a_line(local):
    tasks = [local.create(shard=each, name=f"task {each}", target="debug.fail", schedule=YEARLY) for each in range(6)]
    local.post(f"/tasks/{tasks[0]['id']}/pause")
    assert compare(TARGETS) == ([], [])
    [line] = compare([debug.echo]).new
    assert line.startswith('5 tasks would break: "task 1", "task 2", "task 3" and 2 more. No worker offers ')


def test_no_task_breaks_that_another_machine_executes(local):
    local.add_worker(queues=["reports"])
    local.create(target="debug.fail", queue="reports", schedule=YEARLY)
    assert compare([debug.echo]) == ([], [])
    local.add_worker()
    local.create(target="debug.fail", schedule=YEARLY)
    assert compare([debug.echo]) == ([], [])


def test_a_task_that_cannot_run_already_is_named_but_does_not_break(local):
    local.create(name="payroll", target="debug.fail", schedule=YEARLY)
    local.workers[0].targets = [debug.echo]
    local.run_for(announcements.TARGETS_INTERVAL + 1)
    new, [remaining] = compare([debug.echo])
    assert not new
    assert remaining.startswith('1 task still cannot run: "payroll".')
    assert compare(TARGETS) == ([], [])


def test_the_tasks_of_an_app_break_only_if_their_pattern_is_removed(local, configure):
    configure(PUNCTUAL_EXTERNAL_TARGETS="billing.*@billing")
    local.run_for(announcements.TARGETS_INTERVAL + 1)
    local.create(name="invoices", target="billing.send", schedule=YEARLY)
    assert compare(TARGETS) == ([], [])
    configure(PUNCTUAL_EXTERNAL_TARGETS="billing.s*@billing")
    assert compare(TARGETS) == ([], [])
    configure(PUNCTUAL_EXTERNAL_TARGETS="")
    [line] = compare(TARGETS).new
    assert line.startswith('1 task would break: "invoices".')


@pytest.mark.thorough
@pytest.mark.parametrize("system_settings", [{"PUNCTUAL_CHANNEL_HR": "json://127.0.0.1:9/never-notified"}])
def test_removing_a_channel_names_its_tasks_in_all_queues(local, system_settings, configure):
    local.create(name="payroll", queue="reports", schedule=YEARLY, notify={"channels": ["hr"]})
    assert compare(TARGETS, ["hr"]) == ([], [])
    [line] = compare(TARGETS, []).new
    assert line.startswith('1 task would lose notifications: "payroll". The channel hr is not set')
    configure(PUNCTUAL_CHANNEL_HR="")
    new, [remaining] = compare(TARGETS, [])
    assert not new
    assert remaining.startswith('1 task cannot send all notifications: "payroll".')


def test_an_unavailable_database_does_not_pass_the_check(tmp_path):
    url = SecretStr(f"postgresql+psycopg:///none?host={tmp_path}")
    with pytest.raises(errors.Unavailable, match="PostgreSQL"):
        task_check.compare(settings.Settings.model_construct(DATABASE_URL=url), {}, [])
