"""The options of `tasks create` that stand for JSON, local times, and the start of the command line."""

import subprocess
import sys

import pytest
from click.testing import CliRunner
from support.stores import ROOT

from punctual import testing
from punctual.cli.__main__ import COMMANDS, main

BERLIN = ("--timezone", "Europe/Berlin")


def call(*words):
    with testing.recording() as recorded:
        return CliRunner().invoke(main, words, env={"PUNCTUAL_URL": None}), recorded.requests


def created(*words):
    result, [request] = call("tasks", "create", *words)
    assert result.exit_code == 0, result.output
    return request.body


def test_a_url_becomes_a_request_with_further_kwargs():
    task = created("--now", "--url", "https://example.com/a?b=c", "--kwargs", '{"method": "POST"}')
    assert (task["target"], task["kwargs"]) == ("http.request", {"method": "POST", "url": "https://example.com/a?b=c"})


def test_a_command_keeps_its_words():
    argv = ["cut", "-d", " ", "", "--json", "--help", "--", 'it\'s "$HOME" *']
    task = created("--now", "--", *argv)
    assert (task["target"], task["kwargs"]) == ("shell.run", {"argv": argv})


def test_args_and_kwargs_go_to_the_function_only_with_call():
    words = ("--now", "--cwd", "/srv", "--env", "A=b=c", "--env", "EMPTY=", "--args", "[1]")
    common = {"argv": ["uv", "run", "python"], "cwd": "/srv", "env": {"A": "b=c", "EMPTY": ""}}
    task = created(*words, "--kwargs", '{"cwd": 2}', "--call", "app.jobs:sync", "--", "uv", "run", "python")
    assert task["kwargs"] == common | {"call": {"function": "app.jobs:sync", "args": [1], "kwargs": {"cwd": 2}}}
    assert "args" not in task
    task = created(*words, "--kwargs", '{"region": 2}', "--", "uv", "run", "python")
    assert (task["args"], task["kwargs"]) == ([1], common | {"region": 2})


def test_a_command_in_one_word_causes_a_warning():
    assert "one word with spaces" in call("tasks", "create", "--now", "--", "ls | wc")[0].stderr


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--cron", "0", "9", "*", "*", "*"], "unexpected extra argument '9'"),
        (["--cron", "0", "9", "--", "ls"], "unexpected extra argument '9'"),
        (["--url", "https://example.com", "--", "ls"], "cannot be combined"),
        (["--url", "https://example.com", "--target", "a.b"], "sets the target to http.request"),
        (["--kwargs", '{"argv": ["a"]}', "--", "ls"], "sets `argv`"),
        (["--call", "app.jobs:sync"], "--call needs a Python after two dashes"),
        (["--target", "app.jobs:sync", "--", "python"], "use --call app.jobs:sync"),
        (["--cwd", "/srv", "--url", "https://example.com"], "--cwd needs a command"),
        (["--env", "LANG", "--", "ls"], "is not NAME=VALUE"),
        (["--cwd", "/srv", "--kwargs", '{"cwd": "/"}', "--", "ls"], "--cwd sets `cwd`"),
        (["--at", "2027-03-28T02:30", *BERLIN], "does not exist in Europe/Berlin"),
        (["--at", "2027-10-31T02:30", *BERLIN], "2027-10-31T02:30:00+02:00 or 2027-10-31T02:30:00+01:00"),
        (["--at", "2027-02-30T09:00", *BERLIN], "is not a valid time"),
        (["--at", "0001-01-01T00:00", *BERLIN], "is not a valid time"),
        (["--at", "2027-01-01T09:00", "--timezone", "Europe"], "is not a time zone"),
        (["--at", "2027-01-01T09:00Z", *BERLIN], "--timezone requires"),
        (["--at", "next monday"], "is not a time. Write monday"),
        (["--at", "01/02/2027"], "is not a time"),
        (["--at", "2h ago"], "is not a time"),
        (["--at", "yesterday 07:00"], "has passed"),
    ],
)
def test_an_unclear_call_creates_nothing(words, message):
    result, requests = call("tasks", "create", *words)
    assert message in result.stderr
    assert (result.exit_code > 0, requests) == (True, [])


@pytest.mark.parametrize(
    ("local", "sent"),
    [
        ("2026-12-27T09:00", "2026-12-27T09:00:00+01:00"),
        ("2027-07-01 09:00:30", "2027-07-01T09:00:30+02:00"),
        ("2027-03-28", "2027-03-28T00:00:00+01:00"),
        ("2027-03-28T03:00", "2027-03-28T03:00:00+02:00"),
    ],
)
def test_a_local_time_gets_the_offset_of_its_day(local, sent):
    assert created("--target", "a", "--at", local, *BERLIN)["schedule"] == {"type": "once", "at": sent}
    assert created("--target", "a", "--every", "1h", "--ends-at", local, *BERLIN)["ends_at"] == sent
    _, [request] = call("tasks", "pause", "--label", "a:b", "--yes", "--until", local, *BERLIN)
    assert request.body["until"] == sent


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_each_shell_has_a_completion_script(shell):
    assert f"_PUNCTUAL_COMPLETE={shell}_complete" in call("completion", shell)[0].stdout


def test_the_help_lists_all_commands_in_groups_without_importing_them():
    code = (
        "import sys; from punctual.cli.__main__ import main; main(['-h'], standalone_mode=False); print(*sys.modules)"
    )
    text = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True)
    assert "\nTasks and runs:\n  tasks " in text
    assert [name for name in COMMANDS if f"\n  {name} " not in text] == []
    assert {"httpx", "wcwidth", "yaml"} & set(text.split()) == set()


def test_a_delay_accepts_a_time_zone():
    task = created("--target", "a.b", "--at", "in 3 days", *BERLIN)
    assert task["schedule"] == {"type": "once", "in": 3 * 86_400}


def test_an_hour_without_minutes_gets_a_suggestion():
    result, requests = call("tasks", "create", "--target", "a.b", "--at", "friday at 9")
    assert ('Write "friday 09:00"' in result.stderr, requests) == (True, [])
