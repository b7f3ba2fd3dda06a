"""Convert the crontab of a user or of the system into tasks that call `shell.run`.

It follows Debian's crontab(5): a variable applies to the lines below it. A `%` ends the command and starts its standard
input, unless it is escaped with a backslash.
"""

import re
import shutil
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from cronsim import CronSim, CronSimError

from punctual.cli.importers import crontab_names, shell_variables
from punctual.converters.drafts import LENIENT_SETTINGS, Conversion, Unconvertible, zones
from punctual.text import masks, weekdays
from punctual.types import Json

FIELDS = 5
NICKNAMES = ("@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly")
SHELL = "/bin/sh"
PATH = "/usr/bin:/bin:/usr/local/bin:/usr/local/sbin:/usr/sbin:/sbin:/snap/bin"
"""The folders of Debian's cron, followed by the further folders of other crons."""
MAX_DELAY = 60
"""Minutes of the longest jitter."""

_SETTING = re.compile(r"""\s*(?:"([^"]+)"|'([^']+)'|([A-Za-z_][^\s="']*))\s*=\s*(.*)""")
_QUOTED = re.compile(r"""(["'])(.*)\1""")
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_HEADING = re.compile(
    r"\b(minute|hour|month|week)\b\s*\(?[01]\s*-|\bm(in)?\s+h(our)?\b|\bdo[mw]\b|^\(Cron(ie)? version", re.IGNORECASE
)
"""A heading above the columns, as many crontabs have it, or the end of a spool file's header."""
_SPOOL_FILE = re.compile(r"(?:/spool/cron(?:/crontabs|/tabs)?|/(?:cron|at)/tabs|/etc/crontabs)/([^/]+)$")
"""The path of a user's installed crontab, which has that user's name."""
_SIXTH_FIELD = re.compile(r"[\d*?][\d*?/,#LW-]*|((SUN|MON|TUE|WED|THU|FRI|SAT)([,-]|$))+", re.IGNORECASE)
"""A sixth field of a time, as in crontabs with seconds or years. No command has such a name."""
_USERS = "root|www-data|nobody|postgres|apache|ubuntu|ec2-user|munin"
_WITH_USER = re.compile(rf"^[ \t]*(?!#)(?:-?@\w+|(?:\S+[ \t]+){{4}}\S+)[ \t]+(?:{_USERS})[ \t]+[^\s-]", re.MULTILINE)
"""A line with a user before its command. None of these users has the name of a common command."""
_FIRST_PROCESS = re.compile(r"/proc/1/fd/[12]\b")
_TWO_WORDS = re.compile(r"([a-z_][\w-]{1,31})\s+(?:-[nqs]+\s+)*(\S+)")
_UNLOGGED = re.compile(r"^-(?=[\d*@])")
"""In cronie, this sign before the time keeps a job out of syslog."""
_SHELL_WORDS = {
    "cd",
    "if",
    "for",
    "while",
    "until",
    "exec",
    "eval",
    "command",
    "source",
    "export",
    "time",
    "umask",
    ".",
}
_UNSET_NOTE = "${} is not set above this line, and shell.run does not pass it on from the worker's environment"
_COMMAND_NOTE = (
    "its command contains a password, which editors can read. Store it with `punctual secrets set NAME --host shell`,"
    " add NAME={{secret.NAME}} above the line, and use $NAME in the command."
    " If the changed line gets a new task, delete the old one"
)
_FIRST_PROCESS_NOTE = (
    "{} is the log of the worker's container, and the worker may not be allowed to write there."
    " Remove that redirection: the output is stored with each run"
)
_COMMENT_NOTE = "its comment contains a password, which new names leave out. Store it as a secret instead"
_OTHER_USER = (
    "it would run as the worker's user, not as {}. Add --as-worker to accept that,"
    ' or see "Run a job as root or another user" in the guide "Migrate from cron"'
)
_SERVICE_USER = "punctual"
_SYSTEM_PATH = re.compile(r"^/etc/crontab|(^|/)cron\.d/")
_START = datetime(2000, 1, 1)  # noqa: DTZ001 - a wall-clock time, from which the first match of a line is searched


@dataclass
class _State:
    """Settings and comments from the lines above."""

    origin: str
    timezone: str
    has_users: bool
    """Whether this is a system crontab that is imported as a user's one."""
    mail: bool | None
    """Whether output is mailed. None mails it only to the addresses in MAILTO."""
    as_worker: bool
    spool_user: str | None
    env: dict[str, str] = field(default_factory=lambda: {"SHELL": SHELL, "PATH": PATH})
    comment: str | None = None
    users: set[str] = field(default_factory=set)
    unset_variables: set[str] = field(default_factory=set)
    """The variables that commands use without a setting. Each is noted once."""


class _Line(NamedTuple):
    expression: str
    user: str | None
    flags: str
    """The flags of cronie and BSD, as they were written. `-q` changes nothing, because it only concerns syslog."""
    command: str


def convert(
    text: str,
    *,
    path: str = "crontab",
    timezone: str = "UTC",
    system: bool = False,
    mail: bool | None = None,
    as_worker: bool = False,
) -> Conversion:
    """Convert a crontab. With `system`, each line has a user before its command."""
    has_users = not system and (_SYSTEM_PATH.search(path) is not None or _WITH_USER.search(text) is not None)
    spool_file = _SPOOL_FILE.search(str(Path(path).absolute())) if path != "-" else None
    spool_user = spool_file[1] if spool_file else None
    conversion = Conversion()
    state = _State(origin(path), timezone, has_users, mail, as_worker, spool_user)
    for number, line in enumerate(text.split("\n"), 1):
        place, line_text = f"{path}:{number}", line.strip()
        setting = _SETTING.fullmatch(line_text)
        if line_text.startswith("#"):
            state.comment = _title_of_block(state.comment, line_text)
            continue
        if setting:
            _apply_setting(state, setting, place, conversion, timezone)
        elif line_text:
            _convert_line(state, line_text, place, conversion, system=system)
        state.comment = None
    return conversion


def origin(path: str) -> str:
    """Return the start of the description by which a later import finds the tasks of this crontab."""
    return "From a crontab" if path == "-" else f"From the crontab {path}"


def _convert_line(state: _State, text: str, place: str, conversion: Conversion, *, system: bool) -> None:
    try:
        line = _parse_line(text, state, system=system)
        fields = _fields(line, state)
    except Unconvertible as exc:
        conversion.add_problem(place, str(exc))
        return
    name = crontab_names.name(state.comment or line.command, line.expression)
    former_name = crontab_names.former_name(state.comment or line.flags + line.command, line.expression)
    conversion.add_entry(place, name, fields, former_name=former_name)
    _note_line(state, line, place, conversion)


def _fields(line: _Line, state: _State) -> Json:
    """Return the fields of a line's task. May raise Unconvertible."""
    user, env = line.user or state.spool_user, dict(state.env)
    if user and user != _SERVICE_USER and not state.as_worker:
        raise Unconvertible(_OTHER_USER.format(user))
    working_folder = {"cwd": env["HOME"]} if env.get("HOME") else {}
    fields = {
        "description": f"{state.origin}, where it ran as {line.user}." if line.user else f"{state.origin}.",
        "target": "shell.run",
        "kwargs": {"argv": [env["SHELL"], "-c", line.command], "env": env, "keep_daemons": True} | working_folder,
        "schedule": {"type": "cron", "expression": line.expression, "timezone": state.timezone},
        **LENIENT_SETTINGS,
    }
    if "s" in line.flags:
        fields["overlap"] = "skip"
    if delay := env.get("RANDOM_DELAY"):
        if not re.fullmatch("[0-9]{1,4}", delay) or int(delay) > MAX_DELAY:
            raise Unconvertible(f"RANDOM_DELAY must be a number of minutes from 0 to {MAX_DELAY}")
        fields["jitter"] = int(delay) * 60
    is_mailed = env["MAILTO"].strip(", \t") if "MAILTO" in env else state.mail
    if is_mailed and state.mail is not False:
        fields["notify"] = {"email": _addresses(env), "runs": "failed" if "n" in line.flags else "with_output"}
    return fields


def _addresses(env: dict[str, str]) -> list[str]:
    """Return the addresses in MAILTO. Raise Unconvertible if they would not get the mail that cron sends."""
    addresses = list(dict.fromkeys(env.get("MAILTO", "").replace(",", " ").split()))
    for address in addresses:
        if "@" not in address or "$" in address:
            raise Unconvertible(f"MAILTO has {address!r}. Write a whole address without variables, or add --no-mail")
    if not (env.get("CONTENT_TYPE") or "text/plain").lower().startswith("text/plain"):
        raise Unconvertible("its output can only be mailed as plain text. Remove CONTENT_TYPE, or add --no-mail")
    return addresses


def _note_line(state: _State, line: _Line, place: str, conversion: Conversion) -> None:
    command, user = line.command, line.user
    if masks.mask_text(command) != command:
        conversion.note(place, _COMMAND_NOTE)
    elif state.comment and masks.mask_text(state.comment) != state.comment:
        conversion.note(place, _COMMENT_NOTE)
    if found := _FIRST_PROCESS.search(command):
        conversion.note(place, _FIRST_PROCESS_NOTE.format(found[0]))
    for name in shell_variables.find_unset(command, state.env["SHELL"], state.env):
        if name not in state.unset_variables:
            state.unset_variables.add(name)
            conversion.note(place, _UNSET_NOTE.format(name))
    if not user and (word := _possible_user(command)) and word not in state.users:
        state.users.add(word)
        conversion.note(place, f"{word!r} is taken as the command; if it is a user, import the file with --system")


def _possible_user(command: str) -> str | None:
    """Return the first word if it is no command on this machine, but the second one may be."""
    words = _TWO_WORDS.match(command)
    return words[1] if words and not _is_command(words[1]) and _is_command(words[2]) else None


def _is_command(word: str) -> bool:
    return word.startswith(("/", "./")) or word in _SHELL_WORDS or shutil.which(word) is not None


def _title_of_block(title: str | None, line: str) -> str | None:
    """Return the first comment line above a job, after a ruler or heading. Disabled settings and jobs do not count."""
    text = line.strip("#- \t=*")
    if not re.search(r"\w\w", text) or _HEADING.search(text):
        return None
    words = line.lstrip("# \t").split(None, FIELDS)
    is_job = words[0] in (*NICKNAMES, "@reboot") or (len(words) > FIELDS and _is_expression(" ".join(words[:FIELDS])))
    return title if is_job or _SETTING.fullmatch(text) else title or text


def _apply_setting(state: _State, setting: re.Match[str], place: str, conversion: Conversion, timezone: str) -> None:
    name = setting[1] or setting[2] or setting[3]
    quoted = _QUOTED.fullmatch(setting[4])
    value = quoted[2] if quoted else setting[4]
    if name != "LOGNAME":  # cron exports every other setting
        state.env[name] = value
    match name:
        case "CRON_TZ":
            state.timezone = value or timezone
        case "SHELL":
            state.env[name] = value or SHELL
        case "TZ" if value != state.timezone:
            conversion.note(
                place, f"TZ applies only to the commands, as in Debian's cron; their times use {state.timezone}"
            )


def _parse_line(line: str, state: _State, *, system: bool) -> _Line:
    """Split a line into its parts. May raise Unconvertible."""
    expression, rest = _expression(_UNLOGGED.sub("", line))
    if state.has_users:
        raise Unconvertible("this crontab has a user before each command; import it with --system")
    user, rest = _first_word(rest) if system else (None, rest)
    if not rest:
        raise Unconvertible("it has no command" + (" after its user" if system else ""))
    flags, command = crontab_names.split_flags(_command(rest))
    if command.startswith("-"):
        raise Unconvertible("its command begins with -, but only the flags -n, -q and -s are known")
    if state.timezone not in zones():
        raise Unconvertible(f"the time zone {state.timezone!r} is unknown")
    return _Line(expression, user, flags, command)


def _expression(line: str) -> tuple[str, str]:
    """Split a line into its schedule and the rest. May raise Unconvertible."""
    if line.startswith("@"):
        nickname, rest = _first_word(line)
        if nickname.lower() == "@reboot":
            raise Unconvertible("@reboot is not supported")
        if nickname.lower() not in NICKNAMES:
            raise Unconvertible(f"{nickname} is not a valid nickname")
        return nickname.lower(), rest
    words = line.split(None, FIELDS)
    expression = " ".join(words[:FIELDS])
    if len(words) < FIELDS or not _is_expression(expression):
        shown = " ".join(masks.mask_text(line).split()[:FIELDS])  # it may be a command, such as `export`
        raise Unconvertible(f"{shown!r} is not a valid time, or never matches")
    rest = words[FIELDS] if len(words) > FIELDS else ""
    extra_field = _first_word(rest)[0]
    if _SIXTH_FIELD.fullmatch(extra_field):
        raise Unconvertible(f"its time has a sixth field, {extra_field!r}; use five fields, without seconds and years")
    return expression, rest


def _is_expression(expression: str) -> bool:
    """Whether the five fields are valid and match at some time."""
    try:
        next(CronSim(weekdays.expand(expression), _START))
    except (CronSimError, ValueError, StopIteration):  # a number with thousands of digits raises ValueError
        return False
    return True


def _command(text: str) -> str:
    if "%" in _ESCAPED.sub("", text):
        raise Unconvertible(
            r"its command contains a %, which starts standard input in cron; write \% for a percent sign, or use a pipe"
        )
    if "\\\\" in text:
        raise Unconvertible(r"its command contains \\, which is \ in Debian's cron but \\ in cronie; use a script file")
    return text.replace(r"\%", "%")


def _first_word(text: str) -> tuple[str, str]:
    first, *rest = text.split(None, 1) or [""]
    return first, rest[0] if rest else ""
