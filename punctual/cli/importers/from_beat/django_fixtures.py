"""Read the objects of a Django fixture in the formats of `manage.py loaddata`: JSON, JSON lines, YAML and XML."""

import bz2
import gzip
import lzma
import re
import zipfile
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from punctual.cli import param_types
from punctual.cli.errors import CliError
from punctual.cli.importers import yaml_tasks
from punctual.converters.drafts import Conversion
from punctual.text import text_files
from punctual.types import Json


def _open_zip(path: str) -> Any:
    with zipfile.ZipFile(path) as archive:
        if len(archive.namelist()) != 1:
            raise CliError(f"{path}: the archive must contain exactly one file")
        return archive.open(archive.namelist()[0])  # it keeps the file open


OPENERS: dict[str, Callable[[str], Any]] = {
    ".gz": gzip.open,
    ".bz2": bz2.open,
    ".xz": lzma.open,
    ".lzma": lzma.open,
    ".zip": _open_zip,
}


def read(source: str) -> list[Any]:
    """Return the objects of a file, or of standard input for `-`. May raise CliError."""
    text = _text(source)
    start = text.lstrip()[:1]
    if start == "<":
        return _from_xml(source, text)
    suffixes = set(Path(source).suffixes)
    looks_like_json = start in {"[", "{"} or suffixes & {".json", ".jsonl"}
    if suffixes & yaml_tasks.SUFFIXES or not looks_like_json:
        objects = yaml_tasks.entries(Conversion(), source, text)
    else:
        objects = _from_json(source, text)
    if not text.strip() or not all(isinstance(each, dict) for each in objects):
        raise CliError(f"{source}: not a fixture, which is a list of objects in JSON, JSON lines, YAML or XML")
    return objects


def _text(source: str) -> str:
    opener = OPENERS.get(Path(source).suffix.lower())
    if opener is None:
        return param_types.read_text(source)
    try:
        with opener(source) as file:
            return text_files.read(file)
    except OSError as exc:
        raise CliError(f"{source}: cannot be read: {exc.strerror or exc}") from None
    except (text_files.Unreadable, EOFError, RuntimeError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as exc:
        raise CliError(f"{source}: cannot be read: {exc}") from None


def _from_json(source: str, text: str) -> list[Any]:
    if text.lstrip().startswith("["):
        return list(param_types.parse_json(source, text))
    if re.match(r"\s*\{[ \t]*\n", text):
        raise CliError(f"{source}: not a fixture, which is a JSON array of objects or has one object on each line")
    lines = enumerate(text.split("\n"), 1)
    return [param_types.parse_json(f"{source}:{number}", line) for number, line in lines if line.strip()]


class _TreeBuilder(ET.TreeBuilder):
    def doctype(self, *_: object) -> None:
        raise ET.ParseError("a fixture must not have a DOCTYPE")  # as in Django, because it could define entities


def _from_xml(source: str, text: str) -> list[Json]:
    try:
        root = ET.fromstring(text.lstrip(), ET.XMLParser(target=_TreeBuilder()))  # noqa: S314 - it refuses entities
    except ET.ParseError as exc:
        raise CliError(f"{source}: invalid XML: {exc}") from None
    if root.tag != "django-objects":
        raise CliError(f"{source}: not a fixture, whose XML starts with <django-objects>")
    return [
        {
            "model": element.get("model"),
            "pk": element.get("pk"),
            "fields": {field.get("name"): _xml_value(field) for field in element.findall("field")},
        }
        for element in root.findall("object")
    ]


def _xml_value(field: ET.Element) -> Any:
    if field.find("None") is not None:
        return None
    return [key.text for key in field.findall("natural")] or "".join(field.itertext()).strip()
