"""`punctual config` shows and changes the settings in a data folder's `settings.env`."""

import difflib
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import click

from app import settings
from app.notifications.transports import channel_urls
from app.settings import Settings, old_settings, projects
from deploy.server import locations, supervisor
from deploy.server.folder import configuration, control, data_folder, hidden_input, settings_file
from deploy.server.folder.settings_file import Changes
from deploy.server.supervisor import StartError, command_line
from deploy.server.systemd import accounts, invocation

MASK = "********"

EMBEDDED_URLS = {
    "DATABASE_URL": "postgresql://embedded",
    "REDIS_URL": "redis://embedded",
    "BROKER_URL": "redis://embedded",
}
"""Stand-ins for the addresses that the server provides at its start, so that the other settings can be checked."""


def show(data: Path) -> None:
    """Print the stored settings, without secrets."""
    encoding = sys.stdout.encoding or "utf-8"
    stored = settings_file.read(data)
    for name, value in stored.items():
        line = f"{name}={MASK if _is_secret(name) else value}"
        if variable := settings_file.overriding_variable(name, os.environ):
            line += f"   # {variable} in this environment wins"
        print(line.encode(encoding, "backslashreplace").decode(encoding))
    if not stored:
        print(f"Nothing is set in {settings_file.path(data)}.", file=sys.stderr)
    settings_file.warn_of_lower_case(data)
    check(stored)


def _is_secret(name: str) -> bool:
    """Return whether to hide a value. Those of other programs' variables are hidden, because any may be a secret."""
    if (name.endswith("_FILE") and settings_file.is_setting(name)) or name.startswith(projects.PREFIX):
        return False
    field = Settings.model_fields.get(settings_file.spellings(name)[0])
    return field is None or "SecretStr" in str(field.annotation)


def set_values(data: Path, values: Mapping[str, str]) -> None:
    """Check and store settings. May raise StartError."""
    for name in values:
        _check_name(name)
    checked = save(data, lambda stored: replacing(stored, values))
    _advise(data, values)
    if "PUNCTUAL_SECRETS" in values:
        for name in sorted(dict(checked.PUNCTUAL_SECRETS).keys() - checked.PUNCTUAL_SECRET_NAME.keys()):
            supervisor.print_event("warning:", f"the secret {name} has no value. Run `punctual secrets set {name}`.")
    if any(name.startswith(settings.CHANNEL_PREFIX) for name in values):
        for warning in channel_urls.warnings(checked.PUNCTUAL_CHANNEL_NAME):
            supervisor.print_event("warning:", warning)
    for name in values:
        if variable := settings_file.overriding_variable(name, os.environ):
            supervisor.print_event("warning:", f"{variable} is also set in this environment, which wins over the file.")


def _check_name(name: str) -> None:
    if not settings_file.NAME_PATTERN.fullmatch(name):
        raise StartError("a name has only letters, digits and _. Write `punctual config set NAME=VALUE`")
    if name in settings.CLIENT_VARIABLES:
        raise StartError(f"{name}: is not read by the server. Set it in the environment of the program that needs it")
    if settings_file.is_setting(name) or name.removesuffix("_FILE") in old_settings.NEW_NAMES:
        return  # `check` names the replacement of an old one
    for meant in (name.upper(), f"PUNCTUAL_{name.upper()}"):
        if settings_file.is_setting(meant) and name != "SHELL":
            raise StartError(f"{name}: unknown setting. Did you mean {meant}?")
    if name.startswith("PUNCTUAL_"):
        similar = difflib.get_close_matches(name, [*Settings.model_fields, *settings_file.OTHER_NAMES], n=1, cutoff=0.8)
        raise StartError(f"{name}: unknown setting" + "".join(f". Did you mean {each}?" for each in similar))


def unset(data: Path, names: Sequence[str]) -> None:
    """Remove settings, so that their defaults apply. May raise StartError."""
    if not all(map(settings_file.NAME_PATTERN.fullmatch, names)):
        raise StartError("unset takes only names. Write `punctual config unset NAME`")
    known = settings_file.read(data)  # it has the new names
    names = [name if name in known else old_settings.new_names().get(name) or name for name in names]

    def plan(stored: Mapping[str, str]) -> Changes:
        for name in names:
            if not stored.keys() & replacing(stored, {name: None}):
                raise StartError(f"{name} is not set in {settings_file.path(data)}")
        return replacing(stored, dict.fromkeys(names))

    save(data, plan)
    _advise(data, names)


def replacing(stored: Mapping[str, str], changes: Changes) -> Changes:
    """Return the changes, and the removal of the same settings under their other names."""
    names = [other for name in filter(settings_file.is_setting, changes) for other in settings_file.spellings(name)]
    return {**{name: None for name in names if name in stored}, **changes}


def save(data: Path, plan: Callable[[Mapping[str, str]], Changes]) -> Settings:
    """Store the changes that `plan` derives from the stored settings, if the server would start with them.

    Return the new settings. May raise StartError.
    """
    results = []

    def checked_plan(stored: Mapping[str, str]) -> Changes:
        try:
            changes = plan(stored)
            changed = {name: value for name, value in {**stored, **changes}.items() if value is not None}
            results.append(check(changed))
        except StartError as exc:
            raise StartError(f"{exc}. Nothing was changed") from None
        return changes

    checked_plan(settings_file.read(data))  # a refusal must not create the folder
    data_folder.prepare(data, ())
    settings_file.change(data, checked_plan)  # again, because another command may have written meanwhile
    return results[-1]


def _advise(data: Path, names: Iterable[str]) -> None:
    if not data_folder.is_in_use(data):
        advice = "It applies when the server starts."
    elif any(name.removesuffix("_FILE") in control.RESTART_SETTINGS for name in names):
        advice = "Restart the server to apply it."
    else:
        advice = f"Run `{invocation.in_this_shell(data).line('reload')}` to apply it."
    print(f"Saved in {settings_file.path(data)}. {advice}")


def check(values: Mapping[str, str]) -> Settings:
    """Check the file without this shell's variables, because a service does not get them."""
    missing = {name: url for name, url in EMBEDDED_URLS.items() if not settings_file.is_set(name, values)}
    return configuration.parse({**missing, **values})


def _assignments(words: Sequence[str]) -> dict[str, str]:
    """Parse `NAME=VALUE…` or `NAME VALUE`. Ask for the value of a single name, which keeps it out of the history."""
    name, *rest = words
    if "=" not in name and len(rest) == 1:
        values = {name: rest[0]}
    elif "=" not in name and not rest:
        _check_name(name)
        values = {name: hidden_input.read(f"{name}: ")}
    elif all("=" in word for word in words):
        values = dict(word.split("=", 1) for word in words)
    else:
        raise StartError("write each setting as NAME=VALUE, and put quotes around a value with spaces")
    for name, value in values.items():
        _check_name(name)
        if not value.strip():
            raise StartError(f"{name}: the value is empty. To remove a setting, run `punctual config unset {name}`")
        if "\0" in value or value != value.encode(errors="replace").decode():
            raise StartError(f"{name}: the value must be text in UTF-8")
    return values


@click.command("punctual config", cls=command_line.Command)
@click.argument("action")  # the error of a Choice would repeat the word, which may be NAME=SECRET
@click.argument("words", nargs=-1, metavar="[SETTINGS]...")
@click.option("--data", type=Path, default=locations.DATA, help="Data folder of `punctual server`.")
def main(action: str, words: Sequence[str], data: Path) -> int:
    """Show or change the settings of the server on this machine.

    ACTION is `show`, `set NAME=VALUE…` or `unset NAME…`. `set NAME` asks for the value of a secret.
    """
    if action not in {"show", "set", "unset"}:
        raise click.UsageError("ACTION must be show, set or unset.")
    if action == "show" and words:
        raise click.UsageError("show takes no names.")
    if action != "show" and not words:
        raise click.UsageError(f"{action} needs a setting, such as PUNCTUAL_SHELL.")
    accounts.leave_root(data)
    if action == "show":
        show(data)
    elif action == "set":
        set_values(data, _assignments(words))
    else:
        unset(data, words)
    return 0
