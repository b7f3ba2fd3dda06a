"""Prints the names that a manual shows and that the code in the current folder has, one per line.

    PYTHONPATH=. python -P tests/releases/documented_names.py FOLDER_OF_A_RELEASE

A word of the manual only looks like a name. So the test runs this program with the code of that release too, and
compares both lists. It checks names, not behaviour.
"""

import inspect
import json
import os
import pkgutil
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import click

from app.settings import Settings
from punctual.cli.__main__ import main as command_line
from web.main import app

NOT_FOR_USERS = ("deprecated.md", "changelog.md", "architecture.md", "decisions")
PACKAGES = ("app", "beat", "deploy", "punctual", "web", "workers")
FIELD_TABLES = {
    "Task": ("tasks.md", "## Fields that you set", "## Values"),
    "Run": ("runs.md", "## Fields", "## Values"),
    "Incident": ("runs.md", "## Incident fields", "### "),
}
RESPONSES = {"Task": "TaskDetail", "Run": "RunDetail", "Incident": "Incident"}


class Manual:
    def __init__(self, root):
        self.root = root
        paths = [root / "README.md", root / "SECURITY.md", *sorted(root.glob("docs/**/*.md"))]
        pages = [path.read_text() for path in paths if not set(path.relative_to(root).parts) & set(NOT_FOR_USERS)]
        self.text = "\n".join(pages).replace("\\\n", " ")

    def reference(self, page):
        return (self.root / "docs/reference" / page).read_text()

    def find(self, pattern):
        return set(re.findall(pattern, self.text))


@cache
def source(*patterns):
    return "\n".join(path.read_text() for pattern in patterns for path in Path().glob(pattern) if path.is_file())


@cache
def python_source():
    return source(*(f"{package}/**/*.py" for package in PACKAGES))


def variables(manual):
    """Yield the settings that are read, and the variables of other programs that the code or a manifest names."""
    files = python_source() + source("deploy/**/*.yaml", "deploy/**/*.sh", "script/*", "docker-compose*")
    words = set(re.findall(r"\w+", files))
    for name in {each.removesuffix("_FILE") for each in manual.find(r"\b[A-Z][A-Z_0-9]{2,}\b")}:
        if name.startswith(("PUNCTUAL_SECRET_", "PUNCTUAL_CHANNEL_")) and not name.endswith(("_NAME", "SECRET_KEY")):
            continue  # users choose these
        if is_setting(name):
            yield f"setting {name}"
        elif re.match(r"PUNCTUAL_\w|FLOWER_|RUN_ID|\w+_(PASSWORD|USER)", name) and name in words:
            yield f"variable {name}"


def is_setting(name):
    """A setting is read if its missing file is reported."""
    others = {key: value for key, value in os.environ.items() if key not in {name, "PUNCTUAL_SESSION_KEY"}}
    try:
        Settings.read(others | {f"{name}_FILE": "/missing"})
    except ValueError as error:
        return str(error).startswith(f"{name}_FILE: cannot be read")
    return False


def commands(manual):
    sections = re.findall(
        r"^#+ `(punctual[^`]*)`\n(.*?)(?=^#|\Z)", manual.reference("commands.md"), re.MULTILINE | re.DOTALL
    )
    for line, section in sections:
        shown = flags_in(" ".join(re.findall(r"^\| (`-.*?) \|", section, re.MULTILINE)))
        present = present_flags(line.split()[1:], shown)
        if present is not None:
            yield f"command {line}"
            yield from (f"command {line} {flag}" for flag in present)


def present_flags(words, shown):
    """Return those of the shown flags that a command has, or None if it does not exist."""
    command = command_line
    for word in words:
        command = command.get_command(click.Context(command), word) if isinstance(command, click.Group) else None
        if command is None:
            return None
    flags = {flag for option in command.params for flag in (*option.opts, *option.secondary_opts)}
    if shown - flags and not command.add_help_option:  # the server's code parses its arguments
        argv = [sys.executable, "-m", "punctual.cli", *words, "--help"]
        flags |= flags_in(subprocess.run(argv, capture_output=True, text=True, check=False).stdout)
    return shown & flags


def flags_in(text):
    return set(re.findall(r"(?<![\w-])--?[a-z][\w-]*", text))


@cache
def document():
    return app.extensions["flask-smorest"]["apis"][""]["ext_obj"].spec.to_dict()


def routes(manual):
    """Yield the addresses in the text, and all routes of the API, because the manual refers to `/api/docs` for them."""

    def shape(path):
        return re.sub(r"<[^>]*>|\{[^}]*\}|\$\w+", "*", path).removeprefix("/api/v1")

    for path, operations in document()["paths"].items():
        yield from (f"route {method.upper()} {shape(path)}" for method in operations.keys() - {"parameters"})
    patterns = [re.escape(shape(rule.rule)).replace(r"\*", "[^/]+") for rule in app.url_map.iter_rules()]
    for path in manual.find(r"(?:\$PUNCTUAL_URL|/api/v1|:8000|`|\b(?:GET|POST|PUT|PATCH|DELETE) )(/[a-z][\w/{}$%.-]*)"):
        if any(re.fullmatch(pattern, shape(path.rstrip("."))) for pattern in patterns):
            yield f"address {path.rstrip('.')}"


def fields(manual):
    """Yield the fields in the tables of tasks, runs and incidents, and the quoted words that any schema has."""
    schemas = document()["components"]["schemas"]
    for table, (page, start, end) in FIELD_TABLES.items():
        rows = manual.reference(page).partition(start)[2].partition(end)[0]
        for path in re.findall(r"^\| `([\w.\[\]]+)`", rows, re.MULTILINE):
            if has_field(schemas[RESPONSES[table]], path.replace("[]", "").split(".")):
                yield f"field {table}.{path}"
    present = set()
    for schema in schemas.values():
        present.update(name for name, field in schema.get("properties", {}).items() if not field.get("deprecated"))
    quoted = manual.find(r"`([a-z][a-z_0-9]+)`") | manual.find(r'"([a-z][a-z_0-9]+)"[:\]]')
    yield from (f"field {name}" for name in quoted & present)


def has_field(node, path):
    if not path:
        return True
    if "$ref" in node:
        return has_field(document()["components"]["schemas"][node["$ref"].split("/")[-1]], path)
    if path[0] in node.get("properties", {}):
        return has_field(node["properties"][path[0]], path[1:])
    inner = [*node.get("allOf", ()), *node.get("anyOf", ()), *node.get("oneOf", ()), node.get("items")]
    return any(has_field(each, path) for each in inner if each)


def metrics(manual):
    """Search the source, because many metrics appear only after an event."""
    rows = re.findall(
        r"^\| `((?:punctual|process)_\w+)` \| \w+ \|(.*?)\|", manual.reference("metrics.md"), re.MULTILINE
    )
    for name, cell in rows:
        labels = re.findall(r"\w+", cell)
        has_name = re.search(rf'"{name.removesuffix("_total")}(_total)?"', python_source())
        if has_name and all(json.dumps(label) in python_source() for label in labels):
            yield " ".join(["metric", name, *labels])


def python_names(manual):
    client = manual.reference("client.md")
    helpers = client.partition("## Helpers")[2]
    shown = dict.fromkeys(manual.find(r"\b(?:punctual|workers|beat|web|deploy)(?:\.[A-Za-z_]\w*)+(?::\w+)?"), "")
    for module, names in manual.find(r"from (punctual[\w.]*) import ([\w, ]+)"):
        shown |= {f"{module}.{name.strip()}": "" for name in names.split(",")}
    shown |= {f"punctual.{name}": "" for name in re.findall(r"^### `(\w+)`", helpers, re.MULTILINE)}
    shown |= {f"punctual.errors.{name}": "" for name in re.findall(r"^\| `(\w+)`", client, re.MULTILINE)}
    for owner, name, signature in re.findall(r"^(client|punctual)\.(\w+)\((.*?)\)$", client, re.MULTILINE | re.DOTALL):
        shown[f"punctual.Client.{name}" if owner == "client" else f"punctual.{name}"] = signature
    for name, signature in shown.items():
        yield from python_name(name, re.findall(r"(?:^|,)\s*([a-z_]+)(?=[=,]|\s*$)", signature))


def python_name(name, parameters):
    if Path(f"{name.replace('.', '/')}.py").exists():  # importing the module of a process would begin to set it up
        yield f"Python name {name}"
        return
    try:
        value = pkgutil.resolve_name(name)
    except (ImportError, AttributeError, ValueError):
        return
    yield f"Python name {name}"
    if parameters and inspect.isfunction(value):
        present = inspect.signature(value).parameters
        yield from (f"Python name {name}({each})" for each in parameters if each in present)


def celery_calls(manual):
    for name in re.findall(r"^\| `(punctual\.\w+)` \|", manual.reference("celery-messages.md"), re.MULTILINE):
        if re.search(rf'"{name}"|def {name.removeprefix("punctual.")}\(', source("workers/**/*.py")):
            yield f"Celery call {name}"


if __name__ == "__main__":
    released = Manual(Path(sys.argv[1]))
    kinds = (variables, commands, routes, fields, metrics, python_names, celery_calls)
    print(*sorted({name for find in kinds for name in find(released)}), sep="\n")
