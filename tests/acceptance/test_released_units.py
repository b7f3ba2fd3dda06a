"""The systemd units that an earlier release has installed still work, because an upgrade does not rewrite them."""

import shlex
import subprocess
import sys

import pytest
from releases.local_server import environment
from support.stores import ROOT, poll

from deploy.server.stores import embedded_stores

PROGRAMS = {"clone": "{python} -P {root}/deploy/launcher.py", "package": "{python} -P -m punctual.cli"}
SERVER = "server --service --data {data}"
RELOAD = "reload --data {data}"
BACKUP = "backup {data}/backups --keep 14 --data {data}"
"""The command lines of 0.9.0. Never change them."""


@pytest.mark.parametrize("program", PROGRAMS.values(), ids=PROGRAMS)
def test_the_units_of_0_9_0_start_reload_back_up_and_stop_the_server(program, tmp_path):
    log = tmp_path / "output"
    # PYTHONPATH stands in for the installation of the package
    env = environment() | ({"PYTHONPATH": str(ROOT)} if "-m" in program else {})
    with embedded_stores.temporary_folder() as folder, log.open("w") as output:
        options = {"cwd": tmp_path, "env": env, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}

        def argv(line):
            words = shlex.split(f"{program} {line}")
            return [word.format(python=sys.executable, root=ROOT, data=folder / "data") for word in words]

        with subprocess.Popen(argv(SERVER), **options) as server:
            try:
                poll(lambda: "is ready" in log.read_text() or server.poll() is not None, within=90, every=0.2)
                assert [subprocess.call(argv(line), **options) for line in (RELOAD, BACKUP)] == [0, 0], log.read_text()
            finally:
                server.terminate()
        assert server.returncode == 0, log.read_text()
        assert len(list(folder.glob("data/backups/punctual-*.dump"))) == 1
