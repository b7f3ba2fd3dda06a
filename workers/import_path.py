"""The folders from which a worker imports: the links among them, and the user's packages that Punctual's own hide."""

import json
import os
import sys
import sysconfig
from pathlib import Path

OUR_PACKAGES = ("app", "beat", "deploy", "web", "workers")

OWN_PYTHON_ADVICE = (
    "To call a function with your project's own Python instead, use `punctual projects set`"
    " (docs/guides/own-python.md)."
)

LINKS_VARIABLE = "_PUNCTUAL_LINKS"
"""JSON with the folder of each link at the time of the check. `module_check` sets it, so that a worker
that is restarted after a crash loads no release that was never reloaded."""


def resolve_links() -> dict[str, str]:
    """Replace the links in `sys.path` by their folders, and return these replacements.

    Otherwise a running job would import parts of the next release after a deploy has switched a link.
    """
    checked = json.loads(os.environ.get(LINKS_VARIABLE, "{}"))
    links = {}
    for entry in sys.path:
        path = Path(entry)
        # a relative entry may be a marker of an editable installation
        if not path.is_absolute() or path.is_relative_to(sysconfig.get_path("stdlib")):
            continue
        folder = checked.get(entry)
        if folder is None or not os.access(folder, os.F_OK):
            folder = os.path.realpath(path)
        if Path(folder) != path:
            links[str(entry)] = folder
    sys.path[:] = [links.get(entry, entry) for entry in sys.path]
    return links


def find_elsewhere(module: str) -> Path | None:
    """Return the file or folder of a module outside Punctual's code."""
    for folder in sys.path:
        if os.access(Path(folder, "workers/task_modules.py"), os.F_OK):  # this copy of Punctual, or another one
            continue
        path = Path(folder, *module.split(".")).absolute()
        if os.access(path.with_suffix(".py"), os.F_OK):
            return path.with_suffix(".py")
        if os.access(path, os.R_OK) and any(path.glob("*.py")):  # a package needs no __init__.py
            return path
    return None


def collisions() -> dict[str, str]:
    """Return a warning for each of Punctual's packages that hides one of the user's."""
    found = {}
    for package in OUR_PACKAGES:
        if path := find_elsewhere(package):
            found[package] = (
                f"{path} is hidden by Punctual's own package {package}, so `import {package}` in a task module gets"
                " Punctual's code. If your tasks need yours, rename it, or use your app's own worker."
                f" {OWN_PYTHON_ADVICE}"
            )
    return found
