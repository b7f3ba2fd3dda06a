"""Reports the server's state to systemd, by the protocol of sd_notify(3). Without systemd, it does nothing."""

import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from deploy.server.systemd import units


@dataclass(frozen=True)
class Manager:
    """The service manager that has started this process."""

    address: str | None

    @classmethod
    def take_from_environment(cls) -> Self:
        """Remove the address from the environment, because gunicorn and the programs of tasks would report too."""
        return cls(os.environ.pop("NOTIFY_SOCKET", None))

    def report_ready(self) -> None:
        self._send("READY=1")

    def report_stopping(self, grace: float) -> None:
        """Extend the time limit of the unit, so that it fits the grace period that the server has started with."""
        self._send(f"STOPPING=1\nEXTEND_TIMEOUT_USEC={round((grace + units.STOP_TIMEOUT) * 1e6)}")

    def _send(self, message: str) -> None:
        if not self.address:
            return
        address = f"\0{self.address[1:]}" if self.address.startswith("@") else self.address
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            connection.settimeout(5)
            connection.sendto(message.encode(), address)
