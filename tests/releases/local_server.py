"""Runs `punctual server` from the files of a release, or from this checkout."""

import os
import subprocess
import sys
from contextlib import contextmanager

import httpx
from support.ports import free_port
from support.stores import poll


def environment():
    """Return the environment of a server with its own ports and embedded databases."""
    env = {name: os.environ[name] for name in ("PATH", "HOME", "PUNCTUAL_PROGRAMS") if name in os.environ}
    return env | {"PORT": str(free_port()), "FLOWER_PORT": str(free_port())}


@contextmanager
def server(root, data, log, env, *options):
    """Yield a client of the server of the code in `root`."""
    argv = [sys.executable, "-m", "deploy.local_server", "--data", data, *options]
    with log.open("w") as file, subprocess.Popen(argv, cwd=root, env=env, stdout=file, stderr=file) as process:
        try:
            poll(lambda: "Punctual is ready" in log.read_text() or process.poll() is not None, within=90, every=0.2)
            assert process.poll() is None, log.read_text()
            headers = {"Authorization": f"Bearer {(data / 'admin_key').read_text()}"}
            with httpx.Client(base_url=f"http://127.0.0.1:{env['PORT']}/api/v1", headers=headers, timeout=60) as api:
                yield api
        finally:
            process.terminate()


def execute(api, task):
    run = api.post(f"/tasks/{task['id']}/run").raise_for_status().json()
    poll(lambda: api.get(f"/runs/{run['id']}").json()["state"] == "succeeded", within=30, every=0.2)
    return api.get(f"/runs/{run['id']}").json()
