"""Debian's HAProxy, Apache and nginx in front of an app, on loopback. Each offers HTTP/2, and keeps its defaults."""

import getpass
import os
import signal
import ssl
import subprocess
from collections.abc import Callable
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil
from support.ports import free_port
from support.stores import fetched, poll

from drill import nginx, programs

HAPROXY = """
global
    maxconn 200
defaults
    mode http
    timeout connect 120s
    timeout client 120s
    timeout server 120s
listen app
    bind 127.0.0.1:{port} ssl crt {folder}/both.pem alpn h2,http/1.1
    http-request set-header Version HTTP/%[req.ver]
    http-response set-header Generation {generation}
    server app 127.0.0.1:{app_port}
"""

APACHE = """
LoadModule mpm_event_module {root}/usr/lib/apache2/modules/mod_mpm_event.so
LoadModule authz_core_module {root}/usr/lib/apache2/modules/mod_authz_core.so
LoadModule headers_module {root}/usr/lib/apache2/modules/mod_headers.so
LoadModule ssl_module {root}/usr/lib/apache2/modules/mod_ssl.so
LoadModule http2_module {root}/usr/lib/apache2/modules/mod_http2.so
LoadModule proxy_module {root}/usr/lib/apache2/modules/mod_proxy.so
LoadModule proxy_http_module {root}/usr/lib/apache2/modules/mod_proxy_http.so
DefaultRuntimeDir {folder}
PidFile pid
ErrorLog log
User nobody
Group nogroup
ServerName localhost
Listen 127.0.0.1:{port}
Protocols h2 h2c http/1.1
SSLEngine on
SSLCertificateFile certificate.pem
SSLCertificateKeyFile key.pem
RequestHeader set Version expr=%{{SERVER_PROTOCOL}}
Header set Generation {generation}
ProxyPass / http://127.0.0.1:{app_port}/
"""

NGINX = """
daemon off;
user {user};
pid pid;
events {{}}
http {{
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    access_log off;
    server {{
        listen 127.0.0.1:{port} ssl http2;
        ssl_certificate certificate.pem;
        ssl_certificate_key key.pem;
        proxy_set_header Version $server_protocol;
        add_header Generation {generation};
        location / {{ proxy_pass http://127.0.0.1:{app_port}; }}
    }}
}}
"""


class Kind(NamedTuple):
    fetch: Callable[[], Path]
    command: str
    config: str
    reload_signal: signal.Signals


KINDS = {
    "haproxy": Kind(partial(programs.debian, "haproxy"), "haproxy -W -db -f config", HAPROXY, signal.SIGUSR2),
    "apache": Kind(
        partial(programs.debian, "apache2-bin"), "apache2 -DFOREGROUND -d {folder} -f config", APACHE, signal.SIGUSR1
    ),
    "nginx": Kind(nginx.root, "nginx -p {folder} -c config -e log", NGINX, signal.SIGHUP),
}


class Proxy:
    """Passes the caller's version of HTTP to the app in the header `Version`."""

    def __init__(self, name, folder, app_port):
        self.name, self.folder, self.app_port = name, folder, app_port
        self.kind = KINDS[name]
        self.root = fetched(self.kind.fetch)
        self.port = free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.certificate = folder / "certificate.pem"
        self.generation = 0
        self.old_processes = []

    @contextmanager
    def running(self):
        nginx.make_certificate(self.folder, ["127.0.0.1"])
        (self.folder / "both.pem").write_text(self.certificate.read_text() + (self.folder / "key.pem").read_text())
        self._write_config()
        program, *arguments = (word.format(folder=self.folder) for word in self.kind.command.split())
        command = [self.root / "usr/sbin" / program, *arguments]
        # in a separate session, because Apache signals its whole process group
        with (
            (self.folder / "log").open("a") as log,
            subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log, start_new_session=True) as self.process,
        ):
            try:
                poll(self._serves_latest_config, within=60)
                yield self
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(self.process.pid, signal.SIGKILL)

    def reload(self):
        """Reload gracefully, and wait until a new process answers."""
        self._write_config()
        self.old_processes = psutil.Process(self.process.pid).children()
        self.process.send_signal(self.kind.reload_signal)
        poll(self._serves_latest_config, within=60)

    def wait_for_end_of_reload(self):
        poll(lambda: not any(process.is_running() for process in self.old_processes), within=60)

    def _write_config(self):
        self.generation += 1
        (self.folder / "config").write_text(self.kind.config.format(user=getpass.getuser(), **vars(self)))

    def _serves_latest_config(self):
        assert self.process.poll() is None, (self.folder / "log").read_text()
        context = ssl.create_default_context(cafile=self.certificate)
        try:
            response = httpx.post(f"{self.url}/ready", verify=context, trust_env=False)
        except httpx.TransportError:
            return False
        return response.headers.get("Generation") == str(self.generation)
