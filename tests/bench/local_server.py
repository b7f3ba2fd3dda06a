"""`punctual server` on its own data folder, with its own PostgreSQL and Redis."""

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import psutil

from bench import environment
from deploy.server import supervisor
from deploy.server.folder import data_folder, settings_file


def configure(data: Path, settings: Mapping[str, str] | None = None) -> str:
    """Store settings that allow commands and requests to this machine. Return the server's URL."""
    port = supervisor.free_port()
    stored = {"PORT": str(port), "FLOWER_PORT": str(supervisor.free_port())}
    stored |= {"PUNCTUAL_ADMIN_KEY": os.environ["PUNCTUAL_ADMIN_KEY"]}
    stored |= {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on", "PUNCTUAL_SHELL": "on"}
    settings_file.update(data, stored | dict(settings or {}))
    return f"http://127.0.0.1:{port}"


def variables() -> dict[str, str]:
    """Return the environment of this process without its settings, which name other databases."""
    names = ("PATH", "HOME", "LANG", "PYTHONPATH", "PUNCTUAL_PROGRAMS")
    return {name: os.environ[name] for name in names if name in os.environ}


@contextmanager
def running(data: Path, *options: str) -> Iterator[psutil.Process]:
    """Run the server, and yield its supervisor once it is ready."""
    client_settings = data / data_folder.CLIENT_SETTINGS
    client_settings.unlink(missing_ok=True)  # its return shows that the server is ready
    argv = [sys.executable, "-m", "deploy.local_server", "--data", str(data), *options]
    program = supervisor.Program(name="server", argv=argv, cwd=environment.ROOT, env=variables())
    process = supervisor.SupervisedProcess(program, lambda _name, line: environment.LAST_OUTPUT.append(line))
    try:
        process.start()
        supervisor.wait_until(client_settings.exists, [process], timeout=180, name="the server")
        yield psutil.Process(process.pid)
    finally:
        supervisor.stop([process], time_limit=60)
