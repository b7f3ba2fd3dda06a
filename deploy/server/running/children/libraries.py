"""Compares the installed libraries with the server's requirements."""

from importlib import metadata

from packaging.requirements import Requirement

from deploy.server import locations
from punctual.cli import version


def find_unsupported() -> list[str]:
    """Describe each library that is missing or has an unsupported version."""
    wrong = []
    for requirement in _requirements():
        try:
            installed = metadata.version(requirement.name)
        except metadata.PackageNotFoundError:
            wrong.append(f"{requirement.name} is missing")
            continue
        if not requirement.specifier.contains(installed, prereleases=True):
            wrong.append(f"{requirement.name} is {installed}, but must be {requirement.specifier}")
    return wrong


def remedy() -> str:
    if locations.IS_INSTALLED:
        return 'Run `pip install ".[server]"` again, and restart the server.'
    return "Delete .venv, run `script/setup`, and restart the server."


def _requirements() -> list[Requirement]:
    file = locations.ROOT / "requirements/main.in"
    if locations.IS_INSTALLED:
        lines = metadata.requires(version.NAME) or []
    else:  # an image has no such file
        lines = file.read_text(encoding="utf-8").splitlines() if file.exists() else []
    texts = [line.partition("#")[0].strip() for line in lines]
    requirements = [Requirement(text) for text in texts if text]
    return [each for each in requirements if not each.marker or each.marker.evaluate({"extra": "server"})]
