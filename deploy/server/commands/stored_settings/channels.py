"""Stores, tests and removes channels."""

import sys
import time
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from pathlib import Path

from pydantic import SecretStr

from app import settings
from app.notifications.transports import channel_urls
from deploy.server import supervisor
from deploy.server.commands import config
from deploy.server.commands.stored_settings import steps
from deploy.server.folder import control, data_folder, settings_file
from deploy.server.folder.settings_file import Changes
from deploy.server.supervisor import StartError
from punctual.cli import errors as cli_errors
from punctual.cli import local_server
from punctual.cli.commands import notifications
from punctual.client import Client
from punctual.errors import PunctualError, Rejected
from punctual.types import Delivery

DEFAULT_CHANNELS = "PUNCTUAL_NOTIFY_CHANNELS"
DEFAULT_CONTACTS = (DEFAULT_CHANNELS, "PUNCTUAL_NOTIFY_WEBHOOK", "PUNCTUAL_NOTIFY_EMAIL")

ANNOUNCEMENT_TIMEOUT = 60.0
"""Seconds in which the beats must announce a new channel."""

NOT_DELIVERED = 3
"""The exit code of a failed test, as that of `punctual notifications test`."""


def set_channel(data: Path, name: str, *, is_default: bool | None) -> int:
    """Store a channel, and send a test to it. Return the exit code. May raise StartError."""
    name = _channel_name(name)
    setting = settings.CHANNEL_PREFIX + name.upper()
    environment = steps.environment(data)

    def plan(url: str, stored: Mapping[str, str]) -> Changes:
        has_contacts = any(settings_file.is_set(each, {**stored, **environment}) for each in DEFAULT_CONTACTS)
        is_first = not has_contacts and not settings_file.is_set(setting, stored)
        if is_default is None and not is_first:
            return config.replacing(stored, {setting: url})
        defaults = [each for each in steps.entries(DEFAULT_CHANNELS, stored) if each.lower() != name]
        if is_default is not False:
            defaults.append(name)
        return config.replacing(stored, {setting: url, DEFAULT_CHANNELS: ",".join(defaults) or None})

    steps.check_environment(data, plan("", settings_file.read(data)))
    url = steps.ask(f"URL of {name}: ").strip()
    if problems := channel_urls.warnings({name: SecretStr(url)}):
        raise StartError(f"{problems[0]} Nothing was changed")
    saved = config.save(data, partial(plan, url))
    print(f"Saved {name} in {settings_file.path(data)}.")
    if name in saved.PUNCTUAL_NOTIFY_CHANNELS:
        print("It is a default contact, so tasks without their own contacts notify it.")
    else:
        print("Only tasks that name it notify it. With --default, those without their own contacts do too.")
    outcome = steps.reload(data)
    if outcome is control.Outcome.RELOADED:
        return _test(data, name)
    print(f"No test was sent. To send one later, run `punctual notifications test --channel {name}`.")
    return int(outcome is control.Outcome.FAILED)


def unset_channel(data: Path, name: str) -> int:
    """Remove a channel, also from the default contacts. Return the exit code. May raise StartError."""
    name = _channel_name(name)
    setting = settings.CHANNEL_PREFIX + name.upper()

    def plan(stored: Mapping[str, str]) -> Changes:
        if not settings_file.is_set(setting, stored):
            raise StartError(f"there is no channel {name} in {settings_file.path(data)}")
        defaults = [each for each in steps.entries(DEFAULT_CHANNELS, stored) if each.lower() != name]
        return config.replacing(stored, {setting: None, DEFAULT_CHANNELS: ",".join(defaults) or None})

    steps.check_environment(data, [setting, DEFAULT_CHANNELS])
    config.save(data, plan)
    print(f"Removed {name} from {settings_file.path(data)}. Notifications of tasks that still name it will fail.")
    if not any(
        settings_file.is_set(each, settings_file.read(data) | steps.environment(data)) for each in DEFAULT_CONTACTS
    ):
        supervisor.print_event("warning:", "no default contact is left, so a failed run may notify nobody.")
    return int(steps.reload(data) is control.Outcome.FAILED)


def _channel_name(typed: str) -> str:
    name = typed.lower()
    if not settings.CHANNEL_PATTERN.fullmatch(name) or name.endswith("_file"):
        raise StartError(
            "a channel's name is a letter, then up to 63 letters, digits or _, and must not end with _file"
        )
    return name


def _test(data: Path, channel: str) -> int:
    print("Sending a test.", flush=True)
    access = local_server.read(data / data_folder.CLIENT_SETTINGS)
    if access is None:
        raise StartError(f"no test was sent, because {data / data_folder.CLIENT_SETTINGS} is missing or not private")
    try:
        with Client(access.url, access.key) as client:
            [outcome] = notifications.wait_for(client, _start_test(client, channel))
    except PunctualError as exc:
        outcome = {"state": "failed", "error": str(exc)}
    if outcome["state"] == "delivered":
        print("The test was delivered.")
        return 0
    reason = cli_errors.clean(outcome["error"] or "It is still being sent.")
    print(f"punctual: the channel is saved, but the test was not delivered: {reason}", file=sys.stderr)
    return NOT_DELIVERED


def _start_test(client: Client, channel: str) -> list[Delivery]:
    deadline = time.monotonic() + ANNOUNCEMENT_TIMEOUT
    while True:
        try:
            return client.send_test_notification(channel=channel)
        except Rejected as exc:  # the API accepts a channel only after the last beat without it has left
            if exc.status != HTTPStatus.UNPROCESSABLE_ENTITY or time.monotonic() > deadline:
                raise
        time.sleep(1)
