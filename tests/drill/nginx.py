"""nginx as the receiver of HTTPS calls, on loopback. It answers `/100` after 100 ms, and logs each call.

It can also be a reverse proxy.
"""

import getpass
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from support.ports import free_port

from deploy.server.supervisor import StartError
from drill import programs

START_TIMEOUT = 60.0

CONFIG = """
load_module {root}/usr/lib/nginx/modules/ngx_http_echo_module.so;
daemon off;
master_process off;
user {user};
pid nginx.pid;
events {{ worker_connections 15000; }}
http {{
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    log_format calls '$msec $request_time $connection $server_protocol $http_idempotency_key';
    access_log calls.log calls buffer=256k flush=50ms;
    server {{
        {listen}
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_certificate certificate.pem;
        ssl_certificate_key key.pem;
        {directives}
        add_header X-Key $http_idempotency_key;
        location ~ ^/(\\d*)(\\d\\d\\d)(/|$) {{
            echo_read_request_body;
            echo_sleep 0$1.$2;
            echo ok;
        }}
    }}
}}
"""

PROXY_CONFIG = """
daemon off;
master_process off;
user {user};
pid nginx.pid;
events {{}}
http {{
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    access_log off;
    server {{
        listen 127.0.0.1:{port};
        {locations}
    }}
}}
"""


class Call(NamedTuple):
    key: str
    """The header Idempotency-Key."""
    arrived_at: float
    connection: int
    protocol: str


@dataclass(frozen=True)
class Nginx:
    folder: Path
    port: int

    @property
    def certificate(self) -> Path:
        return self.folder / "certificate.pem"

    def count(self) -> int:
        """Return the number of calls that have ended."""
        return (self.folder / "calls.log").read_bytes().count(b"\n")

    def calls(self) -> list[Call]:
        """Return the calls that have ended."""
        *lines, _unfinished = (self.folder / "calls.log").read_text().split("\n")
        calls = []
        for line in lines:
            ended_at, duration, connection, protocol, key = line.split()
            calls.append(Call(key, float(ended_at) - float(duration), int(connection), protocol))
        return calls


def root() -> Path:
    """Return the folder with Debian's nginx and the module that delays answers. May raise StartError."""
    return programs.debian("libnginx-mod-http-echo")


@contextmanager
def running(hosts: Sequence[str] = ("127.0.0.1",), *, http2: bool, directives: str = "") -> Iterator[Nginx]:
    """Run nginx on one port of these addresses. A delay in a path needs three digits or more."""
    with tempfile.TemporaryDirectory() as folder:
        nginx = Nginx(Path(folder), free_port())
        make_certificate(nginx.folder, hosts)
        options = "ssl http2" if http2 else "ssl"
        listen = " ".join(f"listen {host}:{nginx.port} {options} backlog=4096;" for host in hosts)
        config = CONFIG.format(root=root(), user=getpass.getuser(), listen=listen, directives=directives)
        with _started(nginx.folder, config, hosts[-1], nginx.port):
            yield nginx


@contextmanager
def proxying(port: int, locations: str) -> Iterator[None]:
    """Run nginx without TLS, with these `location` blocks."""
    with tempfile.TemporaryDirectory() as folder:
        config = PROXY_CONFIG.format(user=getpass.getuser(), port=port, locations=locations)
        with _started(Path(folder), config, "127.0.0.1", port):
            yield


@contextmanager
def _started(folder: Path, config: str, host: str, port: int) -> Iterator[None]:
    (folder / "nginx.conf").write_text(config)
    command = [str(root() / "usr/sbin/nginx"), "-p", str(folder), "-c", "nginx.conf", "-e", "error.log"]
    with subprocess.Popen(command) as process:
        try:
            _wait_until_listening(process, host, port)
            yield
        finally:
            process.kill()


def make_certificate(folder: Path, hosts: Sequence[str]) -> None:
    """Write key.pem, and a self-signed certificate.pem for these addresses."""
    names = ",".join(f"IP:{host}" for host in hosts)
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", "/CN=receiver", "-addext", f"subjectAltName={names}"]
    command += ["-keyout", "key.pem", "-out", "certificate.pem"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)


def _wait_until_listening(process: subprocess.Popen[bytes], host: str, port: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while process.poll() is None and time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex((host, port)) == 0:
                return
        time.sleep(0.02)
    raise StartError("nginx did not start")
