"""Checks at the start that Apprise accepts the URL of each channel. Nothing is sent, and no URL is ever shown."""

import json
import logging
import re
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path

from pydantic import SecretStr

from app import settings

PROGRAM = Path(__file__).with_name("apprise_process.py")

TIMEOUT = 60
"""Seconds for the program, including its start on a busy machine."""

TEAMS_CONNECTOR = re.compile(r"msteams:|https://([\w-]+\.webhook\.office|outlook\.office(365)?)\.com/", re.IGNORECASE)
"""The beginning of the URL of an Office 365 connector."""

log = logging.getLogger(__name__)

_warnings: list[str] = []


def problem(channel: str, url: str, similar_scheme: str | None) -> str:
    """Return why a channel cannot work, and how to correct its URL."""
    cause = f"{settings.CHANNEL_PREFIX}{channel.upper()} is not a URL that Apprise accepts."
    if TEAMS_CONNECTOR.match(url):
        return (
            f"{cause} Microsoft has retired the connectors of Teams."
            " Create a webhook in its app Workflows, and use that URL. See docs/guides/notifications.md."
        )
    if url.lower().startswith(("http://", "https://")):
        return (
            f"{cause} Write the webhook https://HOST/PATH as jsons://HOST/PATH, and http:// as json://."
            " For Mattermost, write mmosts://HOST/TOKEN. See docs/guides/notifications.md."
        )
    if similar_scheme:
        return f"{cause} Did you mean {similar_scheme}://? See docs/guides/notifications.md."
    return f"{cause} Check its scheme and its tokens. See docs/guides/notifications.md."


def warnings(channels: Mapping[str, SecretStr]) -> list[str]:
    """Return a warning for each invalid URL. This takes about a second."""
    if not channels:
        return []
    urls = {name: url.get_secret_value() for name, url in sorted(channels.items())}
    try:
        process = subprocess.run(  # noqa: S603 - our own program
            [sys.executable, "-P", str(PROGRAM)],
            input=json.dumps({"check": urls, "timeout": TIMEOUT}).encode(),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            timeout=TIMEOUT,
            check=True,
        )
        invalid = json.loads(process.stdout)
    except (OSError, ValueError, subprocess.SubprocessError) as exc:
        log.warning("cannot check the URLs of the channels: %s", type(exc).__name__)
        return []
    return [
        f"Channel {name} receives no notifications: {problem(name, urls[name], scheme)}"
        for name, scheme in invalid.items()
    ]


def check() -> None:
    """Log the warnings about the channels of this process, and keep them for `found`."""
    _warnings[:] = warnings(settings.load().PUNCTUAL_CHANNEL_NAME)
    for warning in _warnings:
        log.warning("%s", warning)


def check_in_background() -> None:
    """Run `check` without delaying the start."""
    if settings.load().PUNCTUAL_CHANNEL_NAME:
        threading.Thread(target=check, name="channel check", daemon=True).start()


def found() -> list[str]:
    """Return the warnings of `check`, or none while it has not finished."""
    return list(_warnings)
