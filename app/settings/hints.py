"""The lines that messages offer for pasting into a shell on the server."""

import json
import os
import shlex
from dataclasses import dataclass

from app import machine

INVOCATION_VARIABLE = "_PUNCTUAL_INVOCATION"
"""The variable in which `punctual server` gives its `Invocation` to its processes, as JSON."""

ON_SERVER = "On a single server"


@dataclass(frozen=True, kw_only=True)
class Invocation:
    """How to call the command line for one server. `deploy.server.systemd.invocation` decides that."""

    program: str = "punctual"
    """The words before a command, quoted for a shell."""
    folder: str | None = None
    """The folder to change to, because relative paths in the settings start there."""
    data: str | None = None
    """The data folder, unless it is the default one."""

    def line(self, *commands: str) -> str:
        """Return a line that executes the commands until one fails."""
        return self._start + " && ".join(f"{self.program} {command}{self._option}" for command in commands)

    def without_paths(self, text: str) -> str:
        """Remove the paths of this server from the lines in a text."""
        text = text.replace(f"`{self._start}{self.program} ", "`punctual ")
        text = text.replace(f"{self._option} && {self.program} ", " && punctual ")
        return text.replace(f"{self._option}`", "`")

    @property
    def _start(self) -> str:
        return f"cd {shlex.quote(self.folder)} && " if self.folder else ""

    @property
    def _option(self) -> str:
        return f" --data {shlex.quote(self.data)}" if self.data else ""


def _invocation() -> Invocation:
    return Invocation(**json.loads(os.environ.get(INVOCATION_VARIABLE, "{}")))


def has_server() -> bool:
    """Return whether `punctual server` has started this process."""
    return INVOCATION_VARIABLE in os.environ


def shell_line(*commands: str) -> str:
    """Return a line that executes commands such as `reload` for the server of this process."""
    return _invocation().line(*commands)


def command_hint(*commands: str) -> str:
    """Return a sentence with the line for these commands."""
    place = f"On the machine {machine.joined_name()}" if machine.joined_name() else ON_SERVER
    return f"{place}, run `{shell_line(*commands)}`."


def for_machine(text: str, name: str) -> str:
    """Direct the hints in a text to a joined machine. Only that machine knows its paths."""
    return _invocation().without_paths(text).replace(ON_SERVER, f"On the machine {name}")


def config_hint(*assignments: str) -> str:
    """Return a sentence with the line that stores settings such as `NAME=on`, and applies them."""
    commands = [f"config set {assignment}" for assignment in assignments]
    return command_hint(*commands, "reload")
