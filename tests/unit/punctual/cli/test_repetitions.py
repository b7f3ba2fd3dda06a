"""No command drops the value of a repeated option silently. The tests walk all commands."""

import os
import re

import click
import pytest
from click.testing import CliRunner

from punctual import testing
from punctual.cli import repetitions
from punctual.cli.__main__ import main


def commands(command=main, path=()):
    yield path, command
    for name in command.list_commands(None) if isinstance(command, click.Group) else ():
        yield from commands(command.get_command(None, name), (*path, name))


COMMANDS = dict(commands())
SINGLE_OPTIONS = [
    (*path, option.opts[0])
    for path, command in COMMANDS.items()
    for option in command.params
    if isinstance(option, click.Option) and not option.is_flag and not option.multiple
]
CREATE = ("tasks", "create", "--target", "a")


def run(*words):
    with testing.recording() as recorded:
        return CliRunner().invoke(main, words, env={"PUNCTUAL_URL": None}), recorded.requests


def test_each_single_option_that_is_given_twice_causes_a_warning():
    assert len(SINGLE_OPTIONS) > 100
    for *path, flag in SINGLE_OPTIONS:
        # the help ends the command after the check
        result, requests = run(*path, flag, "1", flag, "2", "--help")
        assert f"warning: {flag} is given 2 times. Only its last value is used." in result.stderr, (path, flag)
        assert requests == []


def test_each_advice_belongs_to_an_option():
    names = {" ".join(words[-count:]) for words in SINGLE_OPTIONS for count in (1, 2)}
    assert set(repetitions.ADVICE) - names == set()


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ([*CREATE, "--cron", "15 6 * * MON", "--cron=45 18 * * FRI"], "with --also"),
        ([*CREATE, "--after", "first", "--after", "second"], "follows one other task"),
        ([*CREATE, "--now", "--kwargs", '{"a": 1}', "--kwargs", '{"b": 2}'], "one JSON object"),
        ([*CREATE, "--now", "--set", 'retry={"backoff": 1}', "--set", 'retry={"jitter": false}'], "one value"),
        (["calendars", "set", "two", "--holidays", "US", "--holidays", "DE"], "one place"),
        (["calendars", "set", "two", "--weekend", "FRI", "--weekend", "SAT"], "FRI,SAT"),
        (["tasks", "delete", "--yes", "--target", "a", "--target", "b"], "once for each"),
        (["runs", "list", "--state", "failed", "--state", "cancelled"], "once for each"),
        (["export", "--state", "active", "--state", "paused"], "once for each"),
    ],
)
def test_the_warning_about_values_that_seem_to_add_up_has_advice(words, advice):
    result, _ = run(*words, "--help")
    assert result.exit_code == 0
    assert advice in result.stderr


def test_a_caller_overrides_the_defaults_of_a_wrapper():
    defaults = ["--cron", "@daily", "--kwargs", '{"a": 1}']
    result, [request] = run(*CREATE, *defaults, "--cron", "@hourly", "--kwargs", '{"b": 2}')
    assert result.exit_code == 0
    assert (request.body["schedule"]["expression"], request.body["kwargs"]) == ("@hourly", {"b": 2})


def test_the_last_of_other_values_wins_with_a_warning():
    twice = ["--target", "b", "--label", "a:1", "--label", "a:2", "--label", "b:3", *["--cron", "@daily"] * 2]
    result, [request] = run(*CREATE, *twice)
    assert (result.exit_code, request.body["target"], request.body["labels"]) == (0, "b", {"a": "2", "b": "3"})
    assert sorted(re.findall(r"warning: (.*) is given 2 times", result.stderr)) == ["--cron", "--label a", "--target"]


def test_flags_values_and_the_words_of_a_program_may_repeat():
    words = ["--now", "--now", "--name", "--name", "--", "cp", "--queue", "a", "--queue", "b"]
    result, _ = run("tasks", "create", *words)
    assert (result.exit_code, result.stderr) == (0, "")


@pytest.mark.parametrize("words", [["server", "--data", "a", "--data=b"], ["web", "--bind", "a", "--bind", "b"]])
def test_the_options_of_another_program_are_passed_on_without_a_warning(monkeypatch, words):
    started = []
    monkeypatch.setattr(os, "execv", lambda _, argv: started.append(argv))
    result, _ = run(*words)
    assert (started[0][-len(words) :], result.stderr) == (words, "")
