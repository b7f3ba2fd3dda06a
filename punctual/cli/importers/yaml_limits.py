"""Checks the size of a YAML text before any value is built or any alias is expanded."""

from typing import Any

import yaml

from punctual.cli.errors import CliError
from punctual.text import text_files

MAX_BYTES = 8 * text_files.MIB
MAX_VALUES = 1_000_000
MAX_DEPTH = 100


def check(path: str, text: str) -> None:
    """Raise CliError if the text exceeds a limit, or YAMLError if it cannot be parsed."""
    try:
        _check(path, getattr(yaml, "CSafeLoader", yaml.SafeLoader)(text))
    except yaml.YAMLError:  # libyaml is much faster, but rejects some texts that PyYAML reads, such as escaped emoji
        _check(path, yaml.SafeLoader(text))


def _check(path: str, parser: Any) -> None:
    values = characters = 0
    collections: list[tuple[str | None, int, int]] = []  # each open one has its anchor and the earlier counts
    sizes: dict[str | None, tuple[int, int]] = {}
    while event := parser.get_event():
        if isinstance(event, yaml.ScalarEvent):
            values, characters = values + 1, characters + len(event.value)
            sizes[event.anchor] = 1, len(event.value)
        elif isinstance(event, yaml.CollectionStartEvent):
            collections.append((event.anchor, values, characters))
            values += 1
            if len(collections) >= MAX_DEPTH:
                raise _error(path, event, f"values are nested deeper than the limit of {MAX_DEPTH} levels")
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, earlier_values, earlier_characters = collections.pop()
            sizes[anchor] = values - earlier_values, characters - earlier_characters
        elif isinstance(event, yaml.AliasEvent):
            if any(anchor == event.anchor for anchor, _, _ in collections):
                raise _error(path, event, f"the alias *{event.anchor} is inside its own anchor")
            more_values, more_characters = sizes.get(event.anchor, (1, 0))  # the loader reports an unknown alias
            values, characters = values + more_values, characters + more_characters
        if values > MAX_VALUES or characters > MAX_BYTES:
            limit = f"{MAX_VALUES:,} values or {MAX_BYTES // text_files.MIB} MiB"
            raise _error(path, event, f"with its aliases expanded, the file exceeds the limit of {limit}")


def _error(path: str, event: Any, reason: str) -> CliError:
    return CliError(f"{path}:{event.start_mark.line + 1}: {reason}")
