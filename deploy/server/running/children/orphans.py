"""Stops the processes and databases of a server that was killed, because nothing would supervise them any longer.

A shell waits for the end of a pipe from the server, and only then runs this module, so it needs almost no memory.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.supervisor import leftovers


@contextmanager
def guard() -> Iterator[None]:
    """Stop this server's processes if it dies within the block. `forks.restart_interpreter` must have marked it."""
    argv = ["/bin/sh", "-c", 'read -r _; exec "$@"', "punctual-guard", *launcher.argv("stop-orphans")]
    nowhere = subprocess.DEVNULL
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=nowhere, stderr=nowhere, start_new_session=True) as shell:
        try:
            yield
        finally:
            shell.kill()
            # A stop signal that raises just after a fork leaves a process that the supervisor has not recorded.
            data = Path(os.environ[supervisor.DATA_VARIABLE])
            leftovers.stop_leftovers(data, (), server=os.environ[supervisor.SERVER_VARIABLE])


def main() -> None:
    # It takes no lock, because the next start must not fail. That start ends this process before it starts a database.
    data = Path(os.environ[supervisor.DATA_VARIABLE])
    leftovers.stop_leftovers(data, data_folder.database_folders(data), server=os.environ[supervisor.SERVER_VARIABLE])
