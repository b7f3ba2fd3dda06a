r"""The file `settings.env` in a data folder, which holds the server's settings. The environment wins over it.

Each line is `NAME=VALUE`, or a comment that starts with `#`. The last line of a name applies, and an empty value
selects the default. A value that contains ` #` or spans several lines needs quotes. Inside single quotes, write `\'`
for a quote, and `\\` for a backslash that precedes a quote or another backslash. Inside double quotes, `\n` is a line
break and `\t` is a tab. `$` is never expanded.
"""

import io
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from dotenv import parser

from app import settings
from app.settings import Settings, old_settings
from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.supervisor import StartError, data_files
from punctual.text import text_files

NAME_PATTERN = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_STRAY_BYTE = re.compile(r"[\udc80-\udcff]")

SERVER_URLS = {"DATABASE_URL", "REDIS_URL", "BROKER_URL"}

OTHER_NAMES = ("FLOWER_BASIC_AUTH", "FLOWER_READ_ONLY", *settings.PREFERRED_NAMES.values())
"""Settings that `Settings` does not declare by these names."""

Changes = Mapping[str, str | None]
"""New values by name. None removes a setting."""

TEMPLATE = """\
# The settings of this Punctual server. Run `punctual reload` after a change. The environment wins over this file.
# Remove a # below, or run `punctual config set NAME=VALUE`, which also checks the value.
# The page "Settings" of the manual lists all of them.

# The address of the web UI and the API. Without PORT, the server takes 8000, or another port if that one is in use.
# HOST=127.0.0.1
# PORT=8000

# The address that people use, for links in notifications, and the number of proxies in front of the server.
# PUNCTUAL_PUBLIC_URL=https://punctual.example.com
# PUNCTUAL_TRUSTED_PROXIES=1

# Your Python modules with targets. They must be installed, or in the folder where the server starts.
# PUNCTUAL_TASK_MODULES=jobs

# Allow tasks to run commands, and to call private addresses.
# PUNCTUAL_SHELL=on
# PUNCTUAL_HTTP_ALLOW_PRIVATE=on

# A channel for notifications about failed, late and missed runs. `punctual channels set ops` writes both lines.
# PUNCTUAL_CHANNEL_OPS=ntfys://ntfy.example.com/topic
# PUNCTUAL_NOTIFY_CHANNELS=ops

# A URL that is called each minute while Punctual works, so that another service notices if this machine fails.
# PUNCTUAL_PING_URL=https://monitoring.example.com/ping/punctual

# Seconds that runs get to finish when the server stops.
# PUNCTUAL_SHUTDOWN_GRACE=25
"""

MACHINE_TEMPLATE = """\
# The settings of this joined Punctual machine. Those of its server do not apply here.
# Remove a # below, or run `punctual config set NAME=VALUE`. Then run `punctual reload`.

# Allow tasks to run commands, and to call private addresses.
# PUNCTUAL_SHELL=on
# PUNCTUAL_HTTP_ALLOW_PRIVATE=on

# Your Python modules with targets. They must be installed, or in the worker's folder.
# PUNCTUAL_TASK_MODULES=jobs

# The queues of this machine. The default is its name.
# PUNCTUAL_SERVER_QUEUES=web2,reports
"""


def path(data: Path) -> Path:
    return data / data_folder.SETTINGS


def create(data: Path, template: str = TEMPLATE) -> None:
    """Write the commented file, unless the folder has one."""
    with data_files.editing(data):
        if not os.path.lexists(path(data)):
            _write(data, template)


def is_set(name: str, environ: Mapping[str, str]) -> bool:
    """Return whether a setting is given, directly or as a file."""
    names = settings.variables_of(name, environ)
    return any(environ.get(each) or environ.get(f"{each}_FILE") for each in names)


def read(data: Path) -> dict[str, str]:
    """Return the settings in the file, or none if it does not exist. May raise StartError."""
    return _values(_with_session_key(_lines(data)))


def _with_session_key(lines: list[parser.Binding]) -> list[parser.Binding]:
    with suppress(ValueError):  # the start reports an unreadable list of secrets
        return list(_renamed(lines, old_settings.new_names(_values(lines), os.environ)))
    return lines


def _values(lines: Iterable[parser.Binding]) -> dict[str, str]:
    last = {line.key: line.value for line in lines if line.key}
    return {name: value for name, value in last.items() if value}


def is_setting(name: str) -> bool:
    """Return whether Punctual reads a variable. The file may also have those of other programs."""
    names = {*Settings.model_fields, *OTHER_NAMES}
    return name.removesuffix("_FILE") in names or name.startswith(settings.NAMED_PREFIXES)


def warn_of_lower_case(data: Path) -> None:
    """Print a warning for each name that would be a setting in upper case. May raise StartError."""
    for name in read(data):
        if not is_setting(name) and is_setting(name.upper()):
            supervisor.print_event("warning:", f"{name} in {path(data)} is not a setting. Did you mean {name.upper()}?")


def in_effect(data: Path) -> dict[str, str]:
    """Return the settings in the file that the environment does not override."""
    stored = read(data)
    if stored.keys() & SERVER_URLS and not any("punctual" in line.original.string.lower() for line in _lines(data)):
        # the data folder may be a project's folder, and a start would migrate the project's database
        raise StartError(
            f"{path(data)} names a database or broker, but may belong to another program."
            " If so, rename it. Otherwise add the line `# Punctual` to it"
        )
    return {name: value for name, value in stored.items() if not overriding_variable(name, os.environ)}


def load(data: Path) -> list[str]:
    """Add the file's settings to the environment. Return the names for which the environment has another value."""
    warn_of_lower_case(data)
    os.environ.update(in_effect(data))
    return [name for name, value in read(data).items() if os.environ.get(name) != value]


def overriding_variable(name: str, environ: Mapping[str, str]) -> str | None:
    """Return the variable of the environment that gives the same setting as `name`, if any."""
    return next((variable for variable in spellings(name) if environ.get(variable)), None)


def spellings(name: str) -> list[str]:
    """Return the variables that give one setting: its name, also as a file."""
    plain = name.removesuffix("_FILE")
    return [plain, f"{plain}_FILE"]


def update(data: Path, changes: Changes) -> None:
    """Set or remove settings. Comments and other lines stay as they are. May raise StartError."""
    change(data, lambda _: changes)


def change(data: Path, plan: Callable[[dict[str, str]], Changes]) -> None:
    """Like `update`, with the changes that `plan` derives from the stored settings, while no other writer is active."""
    with data_files.editing(data):
        lines = _lines(data) if os.path.lexists(path(data)) else _parse(TEMPLATE)
        changes = plan(_values(_with_session_key(lines)))
        # Otherwise its old name stays: this shell may lack the PUNCTUAL_SECRETS that makes it a task secret.
        if changes.keys() & spellings("PUNCTUAL_SESSION_KEY"):
            lines = _with_session_key(lines)
        stored = _values(lines)
        text = _changed_text(lines, changes)
        if len(text.encode(errors="surrogateescape")) > text_files.MIB:
            raise StartError(f"{path(data)} would exceed 1 MiB. Nothing was changed. Put the value into its own file")
        # old versions of the parser misread a backslash before a closing quote
        if _values(_parse(text)) != {name: value for name, value in {**stored, **changes}.items() if value}:
            raise StartError("this value would be read back differently. Nothing was changed. Upgrade python-dotenv")
        _write(data, text)


def _changed_text(lines: Iterable[parser.Binding], changes: Changes) -> str:
    unwritten = {name: value for name, value in changes.items() if value is not None}
    text = ""
    for line in lines:
        original = line.original.string
        if line.key not in changes:
            text += original
            continue
        text += original[: len(original) - len(original.lstrip())]  # the empty lines before it
        if line.key in unwritten:
            text += _assignment(line.key, unwritten.pop(line.key))
    if unwritten and not text.endswith("\n"):
        text += "\n"
    return text + "".join(_assignment(name, value) for name, value in unwritten.items())


def _assignment(name: str, value: str) -> str:
    if _STRAY_BYTE.search(value):
        raise StartError(f"the value of {name} is not UTF-8. Nothing was changed")
    if re.fullmatch(r"[\w@%+=:,./-]+", value, re.ASCII):
        return f"{name}={value}\n"
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r")
    return f'{name}="{escaped}"\n'


def _parse(text: str) -> list[parser.Binding]:
    return list(parser.parse_stream(io.StringIO(text)))


def _lines(data: Path) -> list[parser.Binding]:
    """Return the lines of the file. Errors never quote a line, because it may hold a secret."""
    file = path(data)
    if not os.path.lexists(file):
        return []
    try:  # a stored comment may have any bytes, and `_write` keeps them
        lines = _parse(text_files.read(str(file), max_bytes=text_files.MIB, errors="surrogateescape"))
    except text_files.Unreadable as exc:
        raise StartError(f"{file} cannot be read: {exc}") from None
    for line in lines:
        text = line.original.string
        number = line.original.line + text[: len(text) - len(text.lstrip())].count("\n")
        if _STRAY_BYTE.search(f"{line.key}{line.value}"):
            raise StartError(f"{file} cannot be read: line {number} is not UTF-8. Save it as UTF-8")
        if line.error or (line.key and (line.value is None or not NAME_PATTERN.fullmatch(line.key))):
            raise StartError(f"{file}, line {number}: must have the form NAME=VALUE, or begin with #")
    return list(_renamed(lines, old_settings.NEW_NAMES))


def _renamed(lines: list[parser.Binding], new_names: Mapping[str, str]) -> Iterator[parser.Binding]:
    """Rename the settings of earlier releases, and drop those without an effect. The next change stores the result."""
    stored = _values(lines)
    renamed = {}
    for name in stored:
        plain = name.removesuffix("_FILE")
        if new_names.get(plain) and not overriding_variable(new_names[plain], stored):
            renamed[name] = name.replace(plain, new_names[plain])
    for line in lines:
        name = line.key or ""
        if name in renamed:
            yield from _parse(line.original.string.replace(name, renamed[name], 1))
        elif name.removesuffix("_FILE") not in new_names and name not in renamed.values():
            yield line


def _write(data: Path, text: str) -> None:
    """Replace the file, or the file that it links to. If root does that, the server's account can still read it."""
    file = path(data).resolve()
    before = (file if file.exists() else data).stat()
    is_link = file != path(data.resolve())
    # the account that owns the folder could link to any file of the system
    if os.geteuid() == 0 and is_link and data.stat().st_uid not in {0, before.st_uid}:
        raise StartError(f"{path(data)} links to {file}, which belongs to another account. Replace the link by a copy")
    data_files.write_private_file(file, text, owner=(before.st_uid, before.st_gid) if os.geteuid() == 0 else None)
