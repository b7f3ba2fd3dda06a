"""The pipe to a server's terminal never delays a worker."""

import os
from datetime import UTC, datetime
from uuid import uuid4

import pytest

from app import settings
from app.messages import RunReference
from app.runs import terminal_pipe
from deploy.server.folder import data_folder
from deploy.server.running.children import run_lines


@pytest.fixture
def path(tmp_path, monkeypatch):
    path = tmp_path / data_folder.TERMINAL_PIPE
    os.mkfifo(path)
    monkeypatch.setitem(settings.start_environment(), terminal_pipe.VARIABLE, str(path))
    return path


def references(count):
    return [RunReference(task=uuid4(), run=uuid4(), slot=datetime.now(UTC), attempt=1) for _ in range(count)]


def test_ids_are_dropped_whole_if_nobody_reads_or_the_pipe_is_full(path):
    terminal_pipe.write(references(1))
    pipe = os.open(path, os.O_RDWR | os.O_NONBLOCK)
    many = references(100_000)
    terminal_pipe.write(many)
    ids = terminal_pipe.read(pipe)
    os.close(pipe)
    assert 0 < len(ids) < len(many)
    assert ids == [each.run for each in many[: len(ids)]]


def test_a_server_without_a_terminal_deletes_the_pipe_of_a_killed_one(path, capsys):
    with run_lines.listen(path.parent) as lines:
        assert lines.pipes == []
        assert not path.exists()
