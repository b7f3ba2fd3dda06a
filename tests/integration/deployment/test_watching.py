"""Which changes of files make `punctual server --watch` reload."""

import shutil

import pytest
from support.stores import poll

from deploy.server.running.children import module_check
from deploy.server.running.reloading.watching import Watcher

WITHIN = 30


@pytest.fixture
def module(tmp_path):
    file = tmp_path / "src/shop/tasks.py"
    create(file)
    return file


@pytest.fixture
def watcher(module, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    watcher = Watcher(tmp_path)
    watcher.add(module_check.Result(files=[module]))
    try:
        save_until_noticed(module, watcher)
        yield watcher
    finally:
        watcher.stop()


def create(file):
    file.parent.mkdir(parents=True)
    file.touch()


def save_until_noticed(file, watcher):
    def save():
        file.write_text("VERSION = 2")
        watcher.has_changed.wait(0.5)
        return watcher.take_change()

    poll(save, within=WITHIN)


@pytest.mark.slow
@pytest.mark.parametrize("removal", ["deleted", "deleted for a while", "parent renamed"])
def test_saves_are_noticed_in_a_folder_that_was_created_again(watcher, module, tmp_path, removal):
    if removal == "parent renamed":
        (tmp_path / "src").rename(tmp_path / "old")
    else:
        shutil.rmtree(module.parent)
    if removal == "deleted for a while":
        poll(watcher.take_change, within=WITHIN)
    create(module)
    poll(watcher.take_change, within=WITHIN)
    for _ in range(4):  # more changes than the replacement itself can cause
        save_until_noticed(module, watcher)
