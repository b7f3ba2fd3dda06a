"""Where the server's code and data are, in a checkout and in an installed package."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
"""The folder with `app`, `web` and the Procfile."""

IS_INSTALLED = ROOT.name == "_server"

DATA = (Path() if IS_INSTALLED else ROOT) / ".data"
"""The default data folder. Nothing is written into an installation."""


def command(name: str) -> str:
    """Return a command such as `backup` as the user types it."""
    return f"punctual {name}" if IS_INSTALLED else f"script/{name}"
