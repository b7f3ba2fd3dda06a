"""The address and the credentials of a server on this machine."""

import http.client
from dataclasses import dataclass

from app.access import sign_in_links


@dataclass(frozen=True, kw_only=True)
class ServerAddress:
    """Address and credentials of the running processes."""

    host: str
    port: int
    flower_port: int
    admin_key: str
    flower_login: str
    secret_keys: tuple[str, ...] = ()

    @property
    def page(self) -> str:
        return f"http://{self._authority}:{self.port}/"

    @property
    def sign_in(self) -> str:
        """Return a URL that signs one person in, once. It expires soon."""
        return f"{self.page}sign-in?link={sign_in_links.create(self.secret_keys)}"

    @property
    def api(self) -> str:
        return f"{self.page}api/v1"

    @property
    def flower(self) -> str:
        return f"http://{self._authority}:{self.flower_port}/"

    @property
    def _authority(self) -> str:
        return f"[{self.host}]" if ":" in self.host else self.host

    def get(self, path: str, timeout: float = 5) -> tuple[int, bytes]:
        """Send a GET request, without the proxies that the environment may name. May raise OSError."""
        connection = http.client.HTTPConnection(self.host, self.port, timeout=timeout)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.admin_key}"})
            response = connection.getresponse()
            return response.status, response.read()
        except http.client.HTTPException as exc:
            raise OSError(f"invalid HTTP response from {self.host}:{self.port}") from exc
        finally:
            connection.close()
