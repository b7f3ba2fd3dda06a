"""The files by which a server and its joined machine know each other. Their keys protect nothing else."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.joined_machines import Machine, Server, opened

from deploy.server.folder import data_folder
from releases import FOLDER

NAME = "web2"


@contextmanager
def _folders() -> Iterator[tuple[Server, Machine]]:
    with (
        tempfile.TemporaryDirectory() as root,
        opened(Server, Path(root, "server")) as server,
        opened(Machine, Path(root, "machine")) as machine,
    ):
        yield server, machine


def record() -> dict[str, list[str]]:
    """Join a machine to a real server. Return the lines of their files, by their paths in a release's folder."""
    with _folders() as (server, machine):
        server.start()
        machine.join(server.add(NAME))
        machine.call("config", "set", "PUNCTUAL_SHELL=on")
        paths = {
            f"server/{data_folder.MACHINES}": server.data / data_folder.MACHINES,
            f"machine/{data_folder.JOIN_FILE}": machine.data / data_folder.JOIN_FILE,
            f"machine/{data_folder.SETTINGS}": machine.data / data_folder.SETTINGS,
        }
        return {name: path.read_text().splitlines() for name, path in paths.items()}


@contextmanager
def started(release: str) -> Iterator[tuple[Server, Machine]]:
    """Start today's code as a server and as a machine, on the files of a release."""
    with _folders() as (server, machine):
        for name, place in (("server", server), ("machine", machine)):
            place.data.mkdir(mode=0o700, exist_ok=True)
            for file in (FOLDER / release / name).iterdir():
                shutil.copyfile(file, place.data / file.name)
                (place.data / file.name).chmod(0o600)
            place.start()
        yield server, machine
