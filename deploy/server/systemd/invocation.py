"""Decides how messages name the command line: in a clone, in an installation, and for the service."""

import shlex
import shutil
import sys
from pathlib import Path

from app.settings.hints import Invocation
from deploy.server import locations
from deploy.server.systemd import units


def in_this_shell(data: Path) -> Invocation:
    """Return the invocation for the shell that has started this process."""
    is_on_path = locations.IS_INSTALLED and shutil.which("punctual")
    return Invocation(program="punctual" if is_on_path else _program(), data=_other_data(data))


def in_any_shell(data: Path) -> Invocation:
    """Return the invocation for a server that runs in the current folder. It needs no active virtual environment."""
    program = _program()
    if units.service_of(data) and shutil.which("sudo"):
        program = f"sudo {program}"
    invocation = Invocation(program=program, folder=str(Path.cwd()), data=_other_data(data))
    line = invocation.line("reload")
    if "`" in line or not line.isprintable():  # a message could not show or store such a path
        return Invocation()
    return invocation


def _program() -> str:
    script = locations.ROOT / "script/punctual"
    if locations.IS_INSTALLED:
        script = Path(sys.executable).with_name("punctual")
    if not script.exists():  # as after `pip install --user`
        return shlex.join(units.installed_program())
    if Path.cwd() in script.parent.parents:  # a shell would look for a name without a folder on its PATH
        script = script.relative_to(Path.cwd())
    return shlex.quote(str(script))


def _other_data(data: Path) -> str | None:
    if data.resolve() == locations.DATA.resolve():
        return None
    return str(data.resolve())
