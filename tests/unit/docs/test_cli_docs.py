"""The documentation of the command line shows only valid calls."""

import re
import shlex
import subprocess
import sys

import click
import pytest
from support.stores import ROOT

from app.enums import Subject
from punctual.cli.__main__ import COMMANDS, main
from punctual.cli.console import Console

DOCS = ROOT / "docs"
PAGE_NAMES = (
    "guides/cli",
    "guides/task-files",
    "guides/tasks",
    "guides/pause-and-cancel",
)
PAGE = "".join((DOCS / f"{name}.md").read_text(encoding="utf-8") for name in PAGE_NAMES)
ENDS = ("|", ">", ";", "&&")


def calls(page):
    """Yield the arguments of each call of the client in the code blocks."""
    for language, block in re.findall(r"```(sh|console)\n(.*?)```", page, re.DOTALL):
        for line in block.replace("\\\n", "").splitlines():
            call = re.search(r"(?:^ *|\$ |\| |&& |script/)punctual ((\w+).*)", line)
            is_output = language == "console" and not line.startswith("$ ")
            if not call or is_output or COMMANDS.get(call[2]) == "server":
                continue
            lexer = shlex.shlex(call[1], posix=True, punctuation_chars=True)
            lexer.whitespace_split = True
            words = list(lexer)
            yield words[: next((at for at, word in enumerate(words) if word in ENDS), len(words))]


CALLS_OF_ALL_PAGES = [words for path in sorted(DOCS.rglob("*.md")) for words in calls(path.read_text("utf-8"))]


def leaves(group, path=()):
    """Yield each command with its path. A group follows its commands if it can be called by itself."""
    for name, command in ((name, group.get_command(None, name)) for name in group.list_commands(None)):
        if isinstance(command, click.Group):
            yield from leaves(command, (*path, name))
        if not isinstance(command, click.Group) or command.invoke_without_command:
            yield (*path, name), command


LEAVES = {path: command for path, command in leaves(main) if COMMANDS[path[0]] != "server"}


def test_the_audit_log_can_be_filtered_by_every_kind_of_object():
    [subject] = [option for option in LEAVES["audit", "list"].params if option.name == "subject"]
    assert list(subject.type.choices) == [*Subject]


def command_of(words):
    return next(path for path in LEAVES if tuple(words[: len(path)]) == path)


@pytest.mark.parametrize("words", CALLS_OF_ALL_PAGES, ids=" ".join)
def test_documentation_shows_a_valid_call(words):
    path = command_of(words)
    with click.Context(main, info_name="punctual", obj=Console(url="http://127.0.0.1")) as parent:
        LEAVES[path].make_context(" ".join(path), list(words[len(path) :]), parent=parent)


@pytest.mark.parametrize("path", LEAVES, ids=" ".join)
def test_command_has_help_and_accepts_no_secret_as_option(path):
    command = LEAVES[path]
    assert re.match(r"[A-Z][^\n]+[.:]", command.help or "")
    options = {word for parameter in command.params for word in parameter.opts}
    assert options & {"--key", "--token", "--password"} == set()


def test_cli_page_names_existing_options():
    named = set(re.findall(r"`(--[a-z-]+)", PAGE)) - {"--help"}
    options_ = {word for command in (main, *LEAVES.values()) for each in command.params for word in each.opts}
    assert named <= options_


def test_the_command_line_starts_with_a_click_whose_types_take_no_arguments():
    # as before click 8.4
    code = "import click; click.ParamType.__class_getitem__ = None; import punctual.cli.param_types"
    subprocess.run([sys.executable, "-c", code], cwd=DOCS.parent, check=True)
