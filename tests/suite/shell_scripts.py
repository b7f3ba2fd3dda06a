"""Runs ShellCheck for `script/lint`."""

import os
import re
import shutil
import subprocess
import sys

from deploy.server.supervisor import StartError
from drill import programs
from suite import ROOT

PACKAGES = ("app", "beat", "deploy", "punctual", "web", "workers")
FOLDERS = (*PACKAGES, ".ci", ".github", "alembic", "docs", "examples", "requirements", "script", "tests")

UNCHECKED = {
    ".ci/run",
    "deploy/kubernetes/base/redis-master.sh",
    "deploy/kubernetes/base/redis-start.sh",
    "deploy/kubernetes/base/sentinel-start.sh",
    "deploy/kubernetes/secrets.sh",
    "deploy/machines/variables.sh",
    "script/punctual",
    "script/setup",
    "script/test",
    "tests/containers/entrypoint.sh",
    "tests/strangers/job.sh",
    "tests/support/cluster/node.sh",
}
"""These scripts are older than the check, and have findings. Add none."""

SHEBANG = re.compile(rb"#!.*\b(ba|da)?sh\b")


def find(root):
    """Return the shell scripts to check. A checkout in a container may have no git to list them."""
    scripts = set()
    for pattern in ("*", *(f"{folder}/**/*" for folder in FOLDERS)):
        for path in root.glob(pattern):
            if path.is_file() and _is_script(path):
                scripts.add(path.relative_to(root).as_posix())
    return sorted(scripts - UNCHECKED)


def _is_script(path):
    if path.suffix:
        return path.suffix in {".sh", ".bash"}
    with path.open("rb") as file:
        return bool(SHEBANG.match(file.readline()))


def main():
    try:
        program = shutil.which("shellcheck") or programs.debian("shellcheck") / "usr/bin/shellcheck"
    except StartError as exc:
        print(f"The shell scripts were not checked. Install ShellCheck, because it could not be fetched: {exc}")
        return 1 if os.environ.get("CI") else 0
    # SC1091: some scripts read a file that exists only on the machines where they run
    return subprocess.call([program, "--external-sources", "--exclude=SC1091", *find(ROOT)], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
