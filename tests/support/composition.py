"""docker-compose.yml alone and with docker-compose.production.yml on top, merged and validated by Compose."""

import json
import subprocess

from drill import programs
from support.stores import ROOT, fetched

PROGRAM = fetched(programs.conda, "docker-compose=5") / "docker-compose"
FILES = ["docker-compose.yml", "docker-compose.production.yml"]


def config(files, *options, env=None, env_file="/dev/null"):
    """Run `docker compose config`, which needs no Docker, and return the configuration."""
    command = [PROGRAM, *(f"--file={file}" for file in files), "--profile=*", f"--env-file={env_file}", "config"]
    return json.loads(subprocess.check_output([*command, "--format=json", *options], cwd=ROOT, env=env or {}))


def merge(*files):
    """Return the merged files, with their variables and paths as they are written."""
    return config(files, "--no-interpolate", "--no-normalize", "--no-path-resolution", "--no-env-resolution")


def mounts(service):
    """Return the volumes of a service in the short syntax."""
    return [
        f"{each['source']}:{each['target']}{':ro' if each.get('read_only') else ''}"
        for each in service.get("volumes", ())
    ]


PRODUCTION = merge(*FILES)
