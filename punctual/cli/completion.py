"""The names that a shell completes."""

import os
import shlex
from collections.abc import Mapping

import click
from click.shell_completion import CompletionItem

from punctual._http import PAGE
from punctual.cli import connection, param_types
from punctual.cli.errors import clean
from punctual.errors import PunctualError

VARIABLE = "_PUNCTUAL_COMPLETE"

TIMEOUT = 1.0
"""Seconds to wait for the server, while the user waits for the shell."""

UNSAFE = {"bash": "$`!\"'", "fish": ","}
"""Characters that a shell's script cannot insert as text. Bash would execute these after a typed double quote."""


class Name(param_types.ParamType):
    """A text that the shell completes with the names in a list of the API."""

    name = "text"

    def __init__(self, path: str, *, is_searchable: bool = False) -> None:
        self.path, self.is_searchable = path, is_searchable

    def shell_complete(self, ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        query = {"q": incomplete, "limit": PAGE} if self.is_searchable else {}
        try:
            with connection.Api(*connection.access(ctx.find_root())) as api:
                names = {item["name"] or "" for item in api.get_once(self.path, query, TIMEOUT)["items"]}
        except (PunctualError, LookupError, TypeError):  # a message would garble the line that the user is typing
            return []
        words = [_word(name) for name in sorted(names) if name.startswith(incomplete)]
        return [CompletionItem(word) for word in words if word]


def _word(name: str) -> str | None:
    """Return a name as the shell's script needs it, or None if the script would change it."""
    shell = os.environ.get(VARIABLE, "").partition("_")[0]
    if name != clean(name) or name.startswith("-") or any(char in name for char in "\\" + UNSAFE.get(shell, "")):
        return None
    return shlex.quote(name) if name and shell == "bash" else name  # the other shells quote by themselves


_TASK = Name("/tasks", is_searchable=True)

TYPES: Mapping[str, Name] = {
    **dict.fromkeys(("task", "tasks", "after", "run_or_task"), _TASK),
    "target": Name("/targets"),
    "calendar": Name("/calendars"),
}
"""The types of the parameters with these names, in every command."""
