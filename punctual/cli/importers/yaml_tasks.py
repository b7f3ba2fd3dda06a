"""Read tasks from YAML and JSON files.

PyYAML parses the text. The values are built here, because YAML 1.1 reads `on` as true and `17:30` as 1050, and keeps
the last of two equal keys.
"""

import json
import os
import re
import unicodedata
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from punctual.cli import field_types, param_types
from punctual.cli.errors import CliError
from punctual.cli.importers import slips, yaml_limits
from punctual.converters.drafts import Conversion
from punctual.types import Json

Keys = tuple[str, ...]

SUFFIXES = {".yaml", ".yml"}

ARGUMENT_FIELDS = {"args", "kwargs"}

UNTYPED_FIELDS = {*ARGUMENT_FIELDS, "message_headers"}
"""The fields whose values may have any type, so that the server cannot notice a wrong one."""

EXPONENT = re.compile(r"(?![\de]{7,}$)[-+]?(\d+(\.\d*)?|\.\d+)[eE][-+]?\d+$", re.ASCII)
"""A number such as 1e-5, which YAML 1.1 reads as text. The hash of a commit, such as 12e3456, stays text."""

TEXT_ARGUMENTS = {("kwargs", name) for name in ("argv", "env", "headers")}
"""The arguments of built-in targets that take only texts."""

_TAG = "tag:yaml.org,2002:"
_AMBIGUOUS = re.compile(r"yes|no|on|off|-?0[\d_]+|\+\d+|-?\d+\.\d+0|-?0\d+\.\d*|0[xb]\w+|.*:.*", re.IGNORECASE)
"""Values that are often meant as text, such as the country NO, a postcode, a phone number or the version 3.10."""
_ODD_SPACE = re.compile(r"""(?:[ -]*|[^#'"]*?[\w"']:)([\xa0\u2000-\u200b\u202f\u3000])""")
"""A space of a word processor or web page, at a place where YAML needs an ordinary one."""


def read(path: Path) -> Conversion:
    """Read a file, or the YAML files below a folder."""
    conversion = Conversion()
    for file in _files(path, conversion) if path.is_dir() else [path]:
        add_tasks(conversion, str(file), param_types.read_text(str(file), max_bytes=yaml_limits.MAX_BYTES))
    return conversion


def _files(folder: Path, conversion: Conversion) -> list[Path]:
    files: dict[Path, Path] = {}
    for file in sorted(_paths(folder)):
        if file.suffix.lower() in SUFFIXES and not file.is_dir():
            # a mounted ConfigMap has each file in a hidden folder, and a link to it
            files[file.resolve() if file.exists() else file] = file
        elif file.is_dir() and file.is_symlink() and not file.resolve().is_relative_to(folder.resolve()):
            conversion.note(str(file), "ignored, because it is a link to another folder")
        elif file.suffix.lower() in {".json", ".jsonl"}:
            conversion.note(str(file), "ignored, because its name does not end in .yaml or .yml")
    return list(files.values())


def _paths(folder: Path) -> Iterator[Path]:
    """Yield everything below a folder. `rglob` would skip unreadable folders, whose tasks `--prune` then deletes."""

    def fail(exc: OSError) -> None:
        raise CliError(f"{exc.filename}: cannot be read: {exc.strerror}")

    for parent, folders, files in os.walk(folder, onerror=fail):
        yield from (Path(parent, name) for name in folders + files)


def add_tasks(conversion: Conversion, path: str, text: str) -> None:
    """Add the entries of a text. Each document is an entry, or a list of them. May raise CliError."""
    try:
        found = entries(conversion, path, text)
    except CliError:
        slips.reject_other_format(path, text, expected=slips.YAML)
        raise
    problems = [slips.of_entry(entry) for entry in found]
    if found and all(problems):
        slips.reject_other_format(path, text, expected=slips.YAML)
    space = _odd_space(text, slice(None)) if any(problems) else None
    for number, (entry, problem) in enumerate(zip(found, problems, strict=True), 1):
        place = f"{path}, task {number}"
        if problem is None:
            conversion.add(place, entry)
        elif space:
            conversion.add_problem(place, f"{problem}. Line {space[0]}: {space[1]}")
        else:
            conversion.add_problem(place, problem)


def entries(conversion: Conversion, path: str, text: str) -> list[Any]:
    """Return the documents of a text, or the items of those that are lists. May raise CliError."""
    suffix = Path(path).suffix.lower()
    if suffix not in SUFFIXES:
        try:
            document = param_types.loads(text)
            return document if isinstance(document, list) else [document]
        except (ValueError, RecursionError) as exc:
            if suffix == ".json":  # a pipe has no suffix, and may be YAML
                raise CliError(f"{path}: invalid JSON: {exc}") from None
    try:
        yaml_limits.check(path, text)
        return list(_Loader(text, path, conversion).tasks())
    except yaml.MarkedYAMLError as exc:
        raise CliError(_explain(exc, path, text)) from None
    except (yaml.YAMLError, ValueError, OverflowError, RecursionError) as exc:
        raise CliError(f"{path}: cannot be read: {exc}") from None


def _odd_space(text: str, lines: slice) -> tuple[int, str] | None:
    """Find a character that looks like the space of an indentation, colon or dash. Return its line and advice."""
    for number, content in list(enumerate(text.split("\n"), 1))[lines]:
        if found := _ODD_SPACE.match(content):
            character = f"{unicodedata.name(found[1]).lower()} (U+{ord(found[1]):04X})"
            return number, f"YAML reads its {character} as text. Replace it with an ordinary space"
    return None


def _explain(exc: yaml.MarkedYAMLError, path: str, text: str) -> str:
    start: Any = exc.context_mark or exc.problem_mark
    line = (exc.problem_mark or start).line + 1
    if space := _odd_space(text, slice(max(0, line - 3), line)):
        return f"{path}:{space[0]}: cannot be read: {space[1]}"
    advice = {
        "*": '. Put quotes around a value that starts with *, as in "*/5 * * * *"',
        "@": '. Put quotes around a value that starts with @, as in "@daily"',
        "\t": ". Use spaces instead of tabs",
    }.get(text[start.index : start.index + 1], "")
    return f"{path}:{line}: cannot be read: {exc.problem}{advice}"


def _is_argument(keys: Keys) -> bool:
    return bool(keys) and keys[0] in ARGUMENT_FIELDS


def _is_text(keys: Keys) -> bool:
    return any(".".join(keys[:length]) in field_types.TEXTS for length in (1, 2))


class _Loader(yaml.SafeLoader):
    """Turn the nodes of one file into JSON values."""

    def __init__(self, text: str, path: str, conversion: Conversion) -> None:
        super().__init__(text)
        self.path, self.conversion = path, conversion
        self.warned: set[yaml.Node] = set()

    def tasks(self) -> Iterator[Any]:
        while self.check_node():
            document = self._value(self.get_node(), ())
            if isinstance(document, list):
                yield from document
            elif document:
                yield document

    def _value(self, node: Any, keys: Keys) -> Any:
        """Return the value of a node. `keys` lead from the entry to it."""
        match node.id, node.tag.removeprefix(_TAG):
            case "mapping", "map":
                return self._mapping(node, keys)
            case "sequence", "seq":
                return [self._value(item, keys) for item in node.value]
            case "sequence", "omap" | "pairs":
                return [list(pair) for item in node.value for pair in self._mapping(item, keys).items()]
            case "scalar", "null":
                return None
            case "scalar", "str" | "timestamp" | "value" | "merge":
                return self._text(node)
            case "scalar", "bool" | "int" | "float":
                is_time = _is_argument(keys) and ":" in node.value  # in other fields, 1:30 is a duration
                is_word = keys[:2] in TEXT_ARGUMENTS and EXPONENT.fullmatch(node.value)
                is_text = is_time or is_word or _is_text(keys)
                return self._text(node) if is_text else self._number_or_boolean(node, keys)
        raise self._error(node, f"the tag {node.tag} is not supported here. Put quotes around text")

    def _mapping(self, node: yaml.Node, keys: Keys) -> Json:
        if not isinstance(node, yaml.MappingNode):
            raise self._error(node, "expected keys with values")
        merged: Json = {}
        own: Json = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise self._error(key, 'a key must be text. Put quotes around a placeholder, as in "{{task}}"')
            if key.tag == f"{_TAG}merge":
                for source in reversed(value.value) if isinstance(value, yaml.SequenceNode) else [value]:
                    merged |= self._mapping(source, keys)
            elif (name := self._text(key)) in own:
                advice = "Remove one" if keys else "Remove one, or start the next task with a dash"
                raise self._error(key, f"the key {name!r} is given twice. {advice}")
            else:
                own[name] = self._value(value, (*keys, name))
        return merged | own

    def _text(self, node: yaml.ScalarNode) -> str:
        if node.style is None and node not in self.warned and (space := _odd_space(node.value, slice(1))):
            self.warned.add(node)
            self.conversion.note(self._place(node), space[1])
        try:  # JSON escapes an emoji as two surrogates, which PyYAML does not join
            return str(node.value).encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError:
            raise self._error(node, "the text contains half of a surrogate pair") from None

    def _number_or_boolean(self, node: yaml.ScalarNode, keys: Keys) -> Any:
        try:
            value = self.construct_object(node)
            as_json = json.dumps(value, allow_nan=False)
        except (ValueError, LookupError):
            raise self._error(node, "JSON has no such value. Put quotes around text") from None
        if keys and keys[0] in UNTYPED_FIELDS and _AMBIGUOUS.fullmatch(node.value) and node not in self.warned:
            self.warned.add(node)
            self.conversion.note(
                self._place(node), f'{node.value} is read as {as_json}. If it is text, use quotes: "{node.value}"'
            )
        return value

    def _place(self, node: Any) -> str:
        return f"{self.path}:{node.start_mark.line + 1}"

    def _error(self, node: Any, reason: str) -> CliError:
        return CliError(f"{self._place(node)}: {reason}")


_Loader.add_implicit_resolver(f"{_TAG}float", EXPONENT, list("+-.0123456789"))
