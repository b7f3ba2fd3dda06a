"""`punctual reload` applies new code and settings to the server on this machine."""

import os
import sys
from pathlib import Path

import click

from deploy.server import locations
from deploy.server.folder import control
from deploy.server.supervisor import command_line, data_files
from deploy.server.systemd import accounts, units


def default_data() -> Path:
    """Return the service's data folder, unless a server has used the default folder."""
    service = units.installed()
    if service and not os.path.lexists(locations.DATA / data_files.LOCK):
        return service.data
    return locations.DATA


@click.command("punctual reload", cls=command_line.Command)
@click.option("--data", type=Path, help="Data folder. Default: .data, or that of the service.")
@click.option(
    "--check",
    is_flag=True,
    help="Only check code, settings, projects and stored tasks. Exit with 1 if something would break.",
)
@click.option("--yes", is_flag=True, help="Do not ask on a terminal if tasks would break.")
def main(data: Path | None, *, check: bool, yes: bool) -> int:
    """Apply new code and settings. Runs in progress finish with the old ones."""
    data = (data or default_data()).resolve()
    accounts.leave_root(data)
    try:
        outcome = control.check(data) if check else control.reload(data, yes=yes)
    except KeyboardInterrupt:
        if not check:
            print("punctual: the server continues the reload", file=sys.stderr)
        raise
    if outcome == control.Outcome.NOT_RUNNING:
        print(f"punctual: no server runs on {data}. Start it, or name its data folder with --data", file=sys.stderr)
    return int(outcome not in {control.Outcome.RELOADED, control.Outcome.CHECKED})
