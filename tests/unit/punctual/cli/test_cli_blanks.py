"""No command and no method of the client changes anything with a blank value. The tests walk all of them."""

import inspect
from uuid import uuid4

import click
import httpx
import pytest
from click.testing import CliRunner

from punctual import Client, testing
from punctual._calendars import CalendarMethods
from punctual.cli.__main__ import COMMANDS, main

BLANKS = ("", " ", "\t\n", "\N{NO-BREAK SPACE}", "\N{ZERO WIDTH SPACE}")

READING = {
    *("audit list", "audit verify", "system", "export", "forecast", "incidents", "keys list", "limits list"),
    *("notifications contacts", "notifications list", "preview", "runs list", "runs output", "runs show"),
    *("stats", "targets", "tasks list", "tasks show", "calendars list", "calendars show"),
    *("completion", "system", "tasks versions"),
}
"""Commands that change nothing, so that an empty filter does no harm."""

MAY_BE_EMPTY = {
    ("tasks create", "description"): "a task needs no description",
    ("tasks change", "description"): "removes the description",
    ("tasks pause", "note"): "removes the note",
}


def leaves(group, path=""):
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        if isinstance(command, click.Group):
            yield from leaves(command, f"{path}{name} ")
        else:
            yield path + name, command


# the commands of the module `server` only pass their arguments to another program
CHANGING = {name: each for name, each in leaves(main) if name not in READING and COMMANDS[name.split()[0]] != "server"}


def run(*words):
    """Return the result of a command and the requests that it sent."""
    with testing.recording() as recorded:
        return CliRunner().invoke(main, words, env={"PUNCTUAL_URL": None}), recorded.requests


def calls_with(command, blank):
    """Yield each parameter that takes a value, with the words of a call in which it is blank."""
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    for param in command.params:
        words = [blank if each is param else "x" for each in arguments if each.required or each is param]
        if isinstance(param, click.Argument):
            yield param, words
        elif not param.is_flag:
            yield param, [*words, param.opts[0], blank]
            if param.metavar == "KEY:VALUE":
                yield param, [*words, param.opts[0], "a:b", param.opts[0], f"{blank}:b"]


@pytest.mark.parametrize("name", CHANGING)
def test_every_changing_command_rejects_every_blank_value(name):
    for blank in BLANKS:
        for param, words in calls_with(CHANGING[name], blank):
            if (name, param.name) not in MAY_BE_EMPTY:
                result, requests = run(*name.split(), *words)
                assert (result.exit_code, requests) == (2, []), words
                assert "Must not be empty or blank" in result.stderr, words
    result, requests = run("--url", "", *name.split())
    assert (result.exit_code, requests) == (2, [])
    assert "'--url': Must not be empty" in result.stderr


def test_every_command_that_confirms_or_prunes_has_a_dry_run():
    for name, command in CHANGING.items():
        options = {word for param in command.params for word in param.opts}
        assert "--dry-run" in options or not options & {"--yes", "--all", "--prune"}, name


def test_reading_commands_accept_empty_filters():
    assert run("tasks", "list", "--target", "", "--q", "")[0].exit_code == 0
    for name, command in leaves(main):
        assert name not in READING or getattr(command, "only_reads", True), name


def test_a_description_may_be_empty_and_a_label_needs_no_value():
    result, [request] = run("tasks", "create", "--target", "a", "--now", "--description", "", "--label", "env:")
    assert (result.exit_code, request.body["description"], request.body["labels"]) == (0, "", {"env": ""})


def test_pausing_all_tasks_needs_a_visible_note():
    result, requests = run("tasks", "pause", "--all", "--note", " ", "--yes")
    assert (result.exit_code, requests) == (2, [])


ID = str(uuid4())
SELECTING = {"task": ID, "run": ID, "name": "x", "owner": "x", "channel": "x"}
"""The parameters of the client that select objects, each with a valid value."""

OTHER_METHODS = {"get_task", "task_id", "tasks", "get_run", "wait_for_run", "output", "runs"}
OTHER_METHODS |= {"create_task", "create_tasks", "calendars", "read_days"}
"""Methods that only read, or that select nothing."""


@pytest.mark.parametrize(
    "name", [name for name in vars(Client) | vars(CalendarMethods) if name[0] != "_" and name not in OTHER_METHODS]
)
def test_every_changing_method_of_the_client_rejects_blank_values(name):
    client = testing.RecordingClient()
    method = getattr(client, name)
    parameters = inspect.signature(method).parameters
    required = [key for key, each in parameters.items() if each.default is each.empty and key != "filters"]
    valid = {key: SELECTING.get(key, {}) for key in required}
    selecting = [key for key in SELECTING if key in parameters and (name, key) != ("put_task", "task")]
    cases = [{key: blank} for key in selecting for blank in BLANKS]
    if "filters" in parameters:
        cases += [{"state": "active", "target": value} for value in (*BLANKS, None)]
        cases += [{"state": "active", "label": value} for value in ([], {}, [""], ["a:b", " :c"])]
        cases.append({})
    assert cases, "add its parameters to SELECTING"
    for case in cases:
        with pytest.raises(ValueError, match="Must not be empty or blank"):
            method(**valid | case)
    assert client.requests == []


def test_the_client_does_not_drop_an_empty_parameter_of_a_change():
    with pytest.raises(ValueError, match="dry_run"):
        testing.RecordingClient().post("/tasks", {}, query={"dry_run": ""})


def test_a_client_with_an_empty_address_reads_from_the_default_server_but_changes_nothing(monkeypatch):
    methods = []

    def answer(_transport, request):
        methods.append(request.method)
        return httpx.Response(200, json={"id": ID})

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", answer)
    monkeypatch.setenv("PUNCTUAL_URL", "http://localhost")
    with Client("") as client:
        assert client.get_task(ID) == {"id": ID}
        with pytest.raises(ValueError, match="url: Must not be empty"):
            client.delete_task(ID)
    assert set(methods) == {"GET"}
