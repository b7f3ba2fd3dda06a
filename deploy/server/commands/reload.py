"""`punctual reload` applies new code and settings to the server on this machine."""

import argparse
import os
import sys
from pathlib import Path

from deploy.server import locations
from deploy.server.folder import control
from deploy.server.supervisor import data_files
from deploy.server.systemd import accounts, units


def default_data() -> Path:
    """Return the service's data folder, unless a server has used the default folder."""
    service = units.installed()
    if service and not os.path.lexists(locations.DATA / data_files.LOCK):
        return service.data
    return locations.DATA


def main() -> int:
    """Parse the command line and run the command."""
    parser = argparse.ArgumentParser(
        prog="punctual reload",
        description="Apply new code and settings. Runs in progress finish with the old ones.",
    )
    parser.add_argument("--data", type=locations.path, help="data folder (default: .data, or that of the service)")
    parser.add_argument(
        "--check",
        action="store_true",
        help="only check code, settings, projects and stored tasks; exit with 1 if something would break",
    )
    parser.add_argument("--yes", action="store_true", help="do not ask on a terminal if tasks would break")
    options = parser.parse_args()
    data = (options.data or default_data()).resolve()
    accounts.leave_root(data)
    try:
        outcome = control.check(data) if options.check else control.reload(data, yes=options.yes)
    except KeyboardInterrupt:
        if not options.check:
            print("punctual: the server continues the reload", file=sys.stderr)
        return 130
    if outcome == control.Outcome.NOT_RUNNING:
        print(f"punctual: no server runs on {data}. Start it, or name its data folder with --data", file=sys.stderr)
    return int(outcome not in {control.Outcome.RELOADED, control.Outcome.CHECKED})
