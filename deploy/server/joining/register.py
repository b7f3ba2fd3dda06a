"""The file in a server's data folder that decides which machines may connect.

It is no table, so that a restore neither locks a new machine out nor lets a removed one in.
"""

import os
from pathlib import Path

from pydantic import BaseModel, Field, ValidationError

from deploy.server.folder import data_folder, git_ignore, machine_names
from deploy.server.supervisor import StartError, data_files

ALL_ADDRESSES = "*"


class Register(BaseModel):
    """The machines of a server, and the ports and certificates with which they connect."""

    addresses: list[str] = Field(min_length=1)
    """All addresses that join files have named, because machines may still use them. The last one is the present."""
    database_port: int
    redis_port: int
    passwords: dict[str, str] = Field(repr=False)
    """The password of each machine, by its name."""
    authority: str = Field(repr=False)
    authority_key: str = Field(repr=False)


def listening_addresses(addresses: list[str], chosen: str | None = None) -> list[str]:
    """Return the addresses to listen on. Behind NAT, the server's address belongs to none of its interfaces."""
    if chosen:
        return [chosen]
    found = {machine_names.loopback_address(address) or ALL_ADDRESSES for address in addresses}
    return [ALL_ADDRESSES] if ALL_ADDRESSES in found else sorted(found)


def read(data: Path) -> Register | None:
    """Return None if no machine was ever added. May raise StartError or OSError."""
    path = data / data_folder.MACHINES
    if not os.path.lexists(path):
        return None
    try:
        return Register.model_validate_json(path.read_bytes())
    except ValidationError:  # its text would quote the passwords
        raise StartError(
            f"{path} is damaged. Restore it from a copy, or delete it and add each machine again"
        ) from None


def write(data: Path, register: Register) -> None:
    git_ignore.add_later(data, data_folder.MACHINES)
    data_files.write_for_owner(data / data_folder.MACHINES, register.model_dump_json(indent=2) + "\n")
