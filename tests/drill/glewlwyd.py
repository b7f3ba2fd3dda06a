"""Debian's Glewlwyd, an OpenID provider, with Punctual as its client and the account `developer`."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import httpx
from joserfc.jwk import RSAKey
from support.ports import free_port

from deploy.server import supervisor
from drill import programs, servers

SETTINGS = """\
port={port}
bind_address="127.0.0.1"
external_url="http://127.0.0.1:{port}"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="INFO"
cookie_secure=0
session_expiration=86400
session_key="glewlwyd"
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="{modules}/user"
client_module_path="{modules}/client"
user_auth_scheme_module_path="{modules}/scheme"
plugin_module_path="{modules}/plugin"
hash_algorithm="SHA512"
database={{ type="sqlite3"; path="glewlwyd.db"; }};
"""
SCHEMA = "usr/share/dbconfig-common/data/glewlwyd/install/sqlite3"
PASSWORD = "password"
"""The package's initial password of `admin`. The other account and the client have it too."""


def root() -> Path:
    """Return the folder of the unpacked package. May raise StartError."""
    return programs.debian("glewlwyd")


@contextmanager
def running(folder: Path, redirect_uri: str) -> Iterator[str]:
    """Run it, and yield the URL of its API. The issuer is `/oidc` below it."""
    port = free_port()
    (folder / "glewlwyd.conf").write_text(SETTINGS.format(port=port, modules=root() / "usr/lib/glewlwyd"))
    with closing(sqlite3.connect(folder / "glewlwyd.db")) as database:
        database.executescript(f"PRAGMA synchronous = OFF; {(root() / SCHEMA).read_text()}")
        database.execute("""
            UPDATE g_user_module_instance
            SET gumi_parameters = json_set(gumi_parameters, '$.data-format.groups', json('{"multiple": true}'))
        """)
        database.commit()
    program = supervisor.Program(
        name="Glewlwyd",
        argv=[str(root() / "usr/bin/glewlwyd"), "--config-file=glewlwyd.conf"],
        cwd=folder,
        env={supervisor.DATA_VARIABLE: str(folder)},
        log=folder / "glewlwyd.log",
    )
    api = f"http://127.0.0.1:{port}/api"
    with servers.running(servers.Store(program, lambda: servers.is_listening(port))):
        with signed_in(api, "admin") as admin:
            admin.post("/mod/plugin/", json=_plugin(f"{api}/oidc")).raise_for_status()
            admin.post("/client/", json=_client(redirect_uri)).raise_for_status()
            admin.post("/user/", json=_account([]) | {"password": PASSWORD}).raise_for_status()
        yield api


@contextmanager
def signed_in(api: str, username: str) -> Iterator[httpx.Client]:
    """Yield a client with a session, by the request that the provider's sign-in page makes."""
    with httpx.Client(base_url=api, timeout=120, trust_env=False) as client:
        client.post("/auth/", json={"username": username, "password": PASSWORD}).raise_for_status()
        yield client


def set_groups(api: str, groups: list[str]) -> None:
    with signed_in(api, "admin") as admin:
        admin.put("/user/developer", json=_account(groups)).raise_for_status()


def _account(groups: list[str]) -> dict[str, Any]:
    return {"username": "developer", "name": "Developer", "scope": ["openid", "g_profile"], "groups": groups}


def _client(redirect_uri: str) -> dict[str, Any]:
    return {
        "client_id": "punctual",
        "confidential": True,
        "password": PASSWORD,
        "redirect_uri": [redirect_uri],
        "authorization_type": ["code"],
        "token_endpoint_auth_method": ["client_secret_basic"],
    }


def _plugin(issuer: str) -> dict[str, Any]:
    key = RSAKey.generate_key(2048)
    parameters = {
        "iss": issuer,
        "jwt-type": "rsa",
        "jwt-key-size": "256",
        "key": key.as_pem(private=True).decode(),
        "cert": key.as_pem(private=False).decode(),
        "access-token-duration": 3600,
        "refresh-token-duration": 3600,
        "code-duration": 600,
        "auth-type-code-enabled": True,
        "pkce-allowed": True,
        "name-claim": "mandatory",
        "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": True}],
    }
    return {"module": "oidc", "name": "oidc", "display_name": "OpenID Connect", "parameters": parameters}
