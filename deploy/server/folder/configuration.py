"""The settings of a server's processes: from its environment, `settings.env`, its databases, and generated values."""

import os
import shlex
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from app.machine import JOINED_VARIABLE
from app.messages import CALLS_QUEUE
from app.settings import PREFERRED_NAMES, PUBLIC_URL_PATTERN, Settings, as_defaults, read_setting
from deploy.server import supervisor
from deploy.server.folder import data_folder, running_code, settings_file
from deploy.server.folder.address import ServerAddress
from deploy.server.supervisor import StartError, data_files

SERVICE_DEFAULTS = {
    "PUNCTUAL_SERVER_BEATS": "1",  # a beat that ends is restarted within seconds
    "PUNCTUAL_SERVER_FLOWER": "off",
    "PUNCTUAL_WEB_PROCESSES": "1",
    "PUNCTUAL_WORKER_MIN_PROCESSES": "1",
    "PUNCTUAL_SKIP_BROKEN_MODULES": "on",  # nobody reads an error after a reboot
}
"""Settings for a small machine that runs unattended."""

WILDCARD_ADDRESSES = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 - addresses to connect to


@dataclass(frozen=True, kw_only=True)
class Configuration:
    """The result of one reading, at the start or at a reload."""

    env: Mapping[str, str]
    settings: Settings
    address: ServerAddress | None
    """None on a joined machine, which has no web process."""
    read_at: float
    """The time of day before any setting or task module was read."""

    @property
    def machine(self) -> str | None:
        """The name of a joined machine."""
        return self.env.get(JOINED_VARIABLE) if self.address is None else None

    @property
    def queues(self) -> list[str]:
        """The queues of the worker, or none if its command chooses them.

        Only the server reads CALLS_QUEUE, and it always does, because the calls of apps need its settings.
        """
        chosen = [queue for queue in dict.fromkeys(self.settings.PUNCTUAL_SERVER_QUEUES) if queue != CALLS_QUEUE]
        if self.machine:
            return chosen or [self.machine]
        return [*chosen, CALLS_QUEUE] if self.settings.PUNCTUAL_SERVER_QUEUES else []

    def record(self, data: Path, digests: Mapping[str, str]) -> None:
        """Write the files of a running server. They get the time of the reading, for `doctor` to find later changes."""
        running_code.record(data, digests)
        os.utime(data / data_folder.RUNNING_CODE, (self.read_at, self.read_at))
        if self.address is None:
            return
        # not BROKER_URL, because Celery's command would prefer it to the broker that an app names in its code
        broker = {"PUNCTUAL_BROKER_URL": read_setting("BROKER_URL", self.env) or ""}
        client = {"PUNCTUAL_URL": self.address.api, "PUNCTUAL_KEY": self.address.admin_key} | broker
        lines = [f"export {name}={shlex.quote(value)}\n" for name, value in client.items()]
        data_files.write_private_file(data / data_folder.CLIENT_SETTINGS, "".join(lines))
        os.utime(data / data_folder.CLIENT_SETTINGS, (self.read_at, self.read_at))


@dataclass(frozen=True, kw_only=True)
class Sources:
    """The origins of the settings. Only the files among them can change while the server runs."""

    data: Path
    inherited: Mapping[str, str]
    """The environment that the server was started with."""
    embedded_urls: Mapping[str, str]
    is_service: bool

    @property
    def is_shared(self) -> bool:
        """Whether other machines may have workers for this database."""
        return "DATABASE_URL" not in self.embedded_urls

    def read(self, previous: Configuration | None = None) -> Configuration:
        """Read the files. Ports that were chosen for `previous` stay. May raise StartError."""
        read_at = time.time()
        given = self.given()
        defaults = dict(SERVICE_DEFAULTS) if self.is_service else {}
        if previous:
            defaults |= {"PORT": str(previous.settings.PORT), "FLOWER_PORT": str(previous.settings.FLOWER_PORT)}
        given |= as_defaults(missing(defaults, given))
        env = environment(self.data, missing(self.embedded_urls, given), given)
        address = _server_address(env)
        env |= default_public_url(parse(env), address)
        return Configuration(env=env, settings=parse(env), address=address, read_at=read_at)

    def given(self) -> dict[str, str]:
        """Return the user's variables, from the environment and the file. May raise StartError."""
        stored = settings_file.read(self.data)
        given = dict(self.inherited)
        given |= {name: stored[name] for name in stored if not settings_file.overriding_variable(name, self.inherited)}
        given.pop(JOINED_VARIABLE, None)  # a task of a joined machine may have started this server
        return given

    def notes(self) -> list[str]:
        """Return a line for each setting in the file that has no effect."""
        return [
            f"{name} in {settings_file.path(self.data)} is ignored: the environment sets it"
            for name, value in settings_file.read(self.data).items()
            if settings_file.overriding_variable(name, self.inherited) and self.inherited.get(name) != value
        ]


def missing(defaults: Mapping[str, str], env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in defaults.items() if not settings_file.is_set(name, env)}


def with_stores(data: Path, urls: Mapping[str, str], given: Mapping[str, str]) -> dict[str, str]:
    """Add the addresses of the databases, and the variables that each supervised process needs."""
    env = dict(given) | as_defaults(urls)
    env |= {PREFERRED_NAMES[name]: url for name, url in urls.items() if name in PREFERRED_NAMES}
    env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{env.get('PATH', os.defpath)}"}
    env |= {supervisor.DATA_VARIABLE: str(data), "PYTHONUNBUFFERED": "1"}
    env["SPT_NOENV"] = "1"  # otherwise setproctitle overwrites the variables by which leftovers are recognised
    return env


def environment(data: Path, urls: Mapping[str, str], given: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the settings of all processes, with generated values for missing ones. May raise StartError."""
    env = with_stores(data, urls, given)
    generators: dict[str, Callable[[], str]] = {
        "SECRET_KEY": lambda: data_files.stored_secret(data / "secret_key"),
        "PUNCTUAL_ADMIN_KEY": lambda: data_files.stored_secret(data / "admin_key"),
        "FLOWER_BASIC_AUTH": lambda: f"admin:{data_files.stored_secret(data / 'flower_password')}",
        "LOG_FORMAT": lambda: "console",
        "PUNCTUAL_ASYNC_MIN_PROCESSES": lambda: "1",
        "PORT": lambda: str(supervisor.free_port(parse(env).HOST, 8000)),
        "FLOWER_PORT": lambda: str(supervisor.free_port(parse(env).HOST, 5555)),
    }
    for name, make in generators.items():
        if not settings_file.is_set(name, env):
            env |= as_defaults({name: make()})
    return env


def parse(env: Mapping[str, str]) -> Settings:
    try:
        return Settings.read(env)
    except ValueError as exc:
        raise StartError(str(exc)) from None  # the chain could show a secret


def check_ports(settings: Settings) -> None:
    """Raise StartError if another program uses a port of the server."""
    ports = {"PORT": settings.PORT}
    if settings.PUNCTUAL_SERVER_FLOWER:
        ports["FLOWER_PORT"] = settings.FLOWER_PORT
    for name, port in ports.items():
        if supervisor.free_port(settings.HOST, port) != port:
            raise StartError(f"{name}: port {port} of {settings.HOST} is in use. Omit {name} to use a free port.")


def _server_address(env: Mapping[str, str]) -> ServerAddress:
    settings = parse(env)
    assert settings.PUNCTUAL_ADMIN_KEY is not None
    flower_login = env.get("FLOWER_BASIC_AUTH") or read_setting("FLOWER_BASIC_AUTH", env) or ""
    return ServerAddress(
        host=WILDCARD_ADDRESSES.get(settings.HOST, settings.HOST),
        port=settings.PORT,
        flower_port=settings.FLOWER_PORT,
        admin_key=settings.PUNCTUAL_ADMIN_KEY.get_secret_value(),
        flower_login=flower_login if settings.PUNCTUAL_SERVER_FLOWER else "",
        secret_keys=settings.secret_keys,
    )


def default_public_url(settings: Settings, address: ServerAddress) -> dict[str, str]:
    """Return the setting that makes notifications link to this server, unless the operator must choose the address.

    The sign-in needs the address that is registered at its provider, so it must keep reporting a missing setting.
    """
    if settings.PUNCTUAL_PUBLIC_URL or settings.PUNCTUAL_OIDC_ISSUER or not PUBLIC_URL_PATTERN.fullmatch(address.page):
        return {}
    return {"PUNCTUAL_PUBLIC_URL": address.page}
