"""The record of the user's files that a server has loaded, by which `doctor` notices a deploy or a rollback."""

import hashlib
import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from deploy.server.folder import data_folder
from deploy.server.supervisor import data_files


def read_digests(files: Iterable[Path]) -> dict[str, str]:
    """Return the digest of each file. Times would not do, because a rollback brings back old files."""
    digests = {}
    for file in files:
        with suppress(OSError):
            digests[str(file)] = hashlib.sha256(file.read_bytes()).hexdigest()
    return digests


def record(data: Path, digests: Mapping[str, str]) -> None:
    data_files.write_private_file(data / data_folder.RUNNING_CODE, json.dumps(digests))


def find_changes(data: Path, digests: Mapping[str, str]) -> list[Path]:
    """Return the files that the server has not loaded, or has loaded with another content."""
    try:
        running = json.loads((data / data_folder.RUNNING_CODE).read_bytes())
    except FileNotFoundError:  # the server is still starting
        return []
    return [Path(file) for file, digest in digests.items() if running.get(file) != digest]
