"""The lines that messages offer for pasting into a shell on the server."""

import json
import os
import shlex
from dataclasses import dataclass

INVOCATION_VARIABLE = "_PUNCTUAL_INVOCATION"
"""The variable in which `punctual server` gives its `Invocation` to its processes, as JSON."""


@dataclass(frozen=True, kw_only=True)
class Invocation:
    """How to call the command line for one server. `deploy.local.invocation` decides that."""

    program: str = "punctual"
    """The words before a command, quoted for a shell."""
    folder: str | None = None
    """The folder to change to, because relative paths in the settings start there."""
    data: str | None = None
    """The data folder, unless it is the default one."""

    def line(self, *commands: str) -> str:
        """Return a line that executes the commands until one fails."""
        option = f" --data {shlex.quote(self.data)}" if self.data else ""
        steps = [f"{self.program} {command}{option}" for command in commands]
        if self.folder:
            steps.insert(0, f"cd {shlex.quote(self.folder)}")
        return " && ".join(steps)


def shell_line(*commands: str) -> str:
    """Return a line that executes commands such as `reload` for the server of this process."""
    fields = json.loads(os.environ.get(INVOCATION_VARIABLE, "{}"))
    return Invocation(**fields).line(*commands)


def command_hint(*commands: str) -> str:
    """Return a sentence with the line for these commands."""
    return f"On a single server, run `{shell_line(*commands)}`."


def config_hint(*assignments: str) -> str:
    """Return a sentence with the line that stores settings such as `NAME=on`, and applies them."""
    commands = [f"config set {assignment}" for assignment in assignments]
    return command_hint(*commands, "reload")
