"""Where the server's code and data are, in a checkout and in an installed package."""

import argparse
from pathlib import Path

from punctual.text.blanks import is_blank

ROOT = Path(__file__).resolve().parents[2]
"""The folder with `app`, `web` and the Procfile."""

IS_INSTALLED = ROOT.name == "_server"

DATA = (Path() if IS_INSTALLED else ROOT) / ".data"
"""The default data folder. Nothing is written into an installation."""


def path(text: str) -> Path:
    """Convert an argument. An empty one, as from an unset variable, would otherwise mean the current folder."""
    if is_blank(text):
        raise argparse.ArgumentTypeError("must not be empty; write . for the current folder")
    return Path(text)


def word(text: str) -> str:
    """Check an argument that is no path."""
    if is_blank(text):
        raise argparse.ArgumentTypeError("must not be empty. Is a variable not set?")
    return text


def count(text: str) -> int:
    """Convert an argument that must be a positive number."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError("must be a number from 1")
    return int(text)


def command(name: str) -> str:
    """Return a command such as `backup` as the user types it."""
    return f"punctual {name}" if IS_INSTALLED else f"script/{name}"
