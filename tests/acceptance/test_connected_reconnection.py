"""A connected worker tries to reach its broker at a steady interval."""

import os
import re
import subprocess
import sys

from support.ports import free_port
from support.shop import STRANGERS
from support.stores import ROOT, poll


def test_the_pause_between_two_connections_does_not_grow(tmp_path):
    log = tmp_path / "log"
    log.touch()
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "--pool=solo", f"--logfile={log}"]
    env = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{ROOT}:{STRANGERS}",
        "BROKER_URL": f"amqp://127.0.0.1:{free_port()}",
    }

    def pauses():
        return re.findall(r"Trying again in (\S+) seconds", log.read_text())

    with subprocess.Popen(command, env=env, cwd=tmp_path) as worker:
        try:
            poll(lambda: len(pauses()) >= 2, within=30)
        finally:
            worker.kill()
    assert set(pauses()) == {"2.00"}
