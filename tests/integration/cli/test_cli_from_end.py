"""Intervals that count from the end of each run, in the command line, in files and in the decorator."""

import pytest
from celery import Celery

import punctual as package
from punctual import declarations


@pytest.fixture
def poll(ask):
    return ask("tasks", "create", "--target", "debug.echo", "--name", "poll", "--every", "5m", "--from-end")


def test_the_flag_is_kept_by_other_changes_and_can_be_removed(ask, punctual, poll):
    assert poll["schedule"]["from_end"] is True
    assert ask("tasks", "change", "poll", "--every", "1m")["schedule"]["from_end"] is True
    assert "from the end" in punctual("tasks", "list").stdout
    assert "from_end" not in ask("tasks", "change", "poll", "--no-from-end")["schedule"]
    assert ask("tasks", "change", "poll", "--from-end")["schedule"] == poll["schedule"] | {"every": 60}


def test_the_flag_requires_an_interval(punctual):
    result = punctual("tasks", "create", "--target", "debug.echo", "--cron", "0 3 * * *", "--from-end", code=2)
    assert "--from-end requires --every" in result.stderr


@pytest.mark.parametrize(("options", "command"), [((), ["import"]), (("--yaml",), ["apply", "--owner", "ops"])])
def test_it_returns_from_an_export_which_omits_the_default(ask, punctual, poll, tmp_path, options, command):
    ask("tasks", "create", "--target", "debug.echo", "--name", "fixed", "--every", "5m")
    file = tmp_path / ("tasks.yaml" if options else "tasks.jsonl")
    file.write_text(punctual("export", *options).stdout)
    assert file.read_text().count("from_end") == 1
    for name in ("poll", "fixed"):
        ask("tasks", "delete", name)
    ask(*command, str(file))
    assert sorted(ask(*command, str(file))["unchanged"]) == ["fixed", "poll"]
    assert ask("tasks", "show", "poll")["schedule"]["from_end"] is True


def test_the_decorator_declares_it_for_an_interval(monkeypatch):
    monkeypatch.setattr(declarations, "declared", [])

    @package.schedule(300, from_end=True)
    @Celery(set_as_current=False).task(name="shop.poll", shared=False)
    def poll():
        pass

    assert declarations.declared[0].task()["schedule"] == {"type": "interval", "every": 300, "from_end": True}
    with pytest.raises(ValueError, match="from_end: only an interval"):
        package.schedule("0 3 * * *", from_end=True)
