"""Run everything on one machine: databases, migrations, then the processes of the Procfile.

The processes run with the same commands as under any other supervisor. Their output goes to files under `logs`.
"""

import argparse
import http.client
import json
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from app import old_settings
from app.access import sign_in_links
from app.notifications import channel_urls
from app.settings import PREFERRED_NAMES, TASK_SECRET_PREFIX, Settings, read_setting
from deploy import data_folder, embedded_postgres, embedded_stores, launcher, locations, supervisor
from deploy.locations import ROOT
from deploy.supervisor import StartError

PROCESS_COUNTS = {"web": 1, "beat": 2, "worker": 1, "flower": 1}
READY_TIMEOUT = 90.0
READY_TARGET = "debug.echo"
"""A target that every worker offers. Once it is listed, a worker is ready."""

SERVICE_SETTINGS = {"database": "DATABASE_URL", "redis": "REDIS_URL", "broker": "BROKER_URL"}
"""The settings with the addresses of the services that `/readyz` checks."""

WILDCARD_ADDRESSES = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 - addresses to connect to

read = launcher.read_procfile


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

    def get(self, path: str) -> tuple[int, bytes]:
        """Send a GET request, without the proxies that the environment may name. May raise OSError."""
        connection = http.client.HTTPConnection(self.host, self.port, timeout=5)
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.admin_key}"})
            response = connection.getresponse()
            return response.status, response.read()
        except http.client.HTTPException as exc:
            raise OSError(f"invalid HTTP response from {self.host}:{self.port}") from exc
        finally:
            connection.close()


def serve(data: Path, procfile: Path | None, announce: Callable[[ServerAddress], None], *, yes: bool = False) -> None:
    """Run everything until KeyboardInterrupt. May raise StartError."""
    _report("starting the databases")
    with embedded_stores.stores(data, yes=yes) as urls:
        _warn_of_foreign_files(data)
        # from the previous start; a running server holds the lock
        (data / data_folder.CLIENT_SETTINGS).unlink(missing_ok=True)
        env = environment(data.resolve(), urls)
        address = _server_address(env)
        _report_services(data, env, urls)
        _check_task_modules(env)
        for warning in channel_urls.warnings(_settings(env).PUNCTUAL_CHANNEL_NAME):
            supervisor.print_event("warning:", warning)
        commands = _commands(procfile)
        logs = data / data_folder.LOGS
        _report("migrating the database")
        migrate(
            commands["release"], _without_task_secrets(env), Path.cwd(), log=data_folder.start_log(logs / "release.log")
        )
        programs = _programs(commands, env, logs)
        _report(f"starting {', '.join(program.name for program in programs)}; their logs are in {logs}")
        processes = [supervisor.SupervisedProcess(program, supervisor.print_event) for program in programs]
        try:
            for process in processes:
                process.start()
            supervisor.wait_until(
                lambda: is_ready(address, _report_unavailable),
                processes,
                timeout=READY_TIMEOUT,
                name="the page or the worker",
            )
            _write_client_settings(data, address, env)
            announce(address)
            threading.Event().wait()
        finally:
            supervisor.stop(processes)


def _warn_of_foreign_files(data: Path) -> None:
    if names := data_folder.foreign_files(data):
        examples = ", ".join(names[:3]) + (", …" if names[3:] else "")
        supervisor.print_event(
            "warning:",
            f"{data.resolve()} also contains files that Punctual did not create ({examples}). They stay as they are."
            " A separate folder for --data keeps Punctual's secrets and database apart from them.",
        )


def _commands(procfile: Path | None) -> dict[str, str]:
    """Return the command of each kind of process. The lines of our Procfile work only in its own folder."""
    if procfile or Path.cwd() == ROOT:
        return read(procfile or ROOT / "Procfile")
    return {name: shlex.join(launcher.argv(name)) for name in ("release", *PROCESS_COUNTS)}


def _report_services(data: Path, env: Mapping[str, str], embedded: Mapping[str, str]) -> None:
    """Print the database and the broker in use, without their credentials."""
    for service, name in SERVICE_SETTINGS.items():
        url = read_setting(name, env) or ""
        scheme, _, rest = url.partition("://")
        # an @ after the host may belong to a password on either side of it
        is_ambiguous = "@" in rest.partition("?")[2]
        place = f"{scheme}://{'…' if is_ambiguous else rest.partition('?')[0].rpartition('@')[2]}" if rest else "…"
        if name not in embedded:
            _report(f"{service}: {place}, as configured")
        elif service == "database":
            _report(f"{service}: embedded PostgreSQL in {data.resolve() / embedded_postgres.FOLDER}")
        else:
            hint = f" (its password is in {data.resolve() / 'client.env'})" if service == "broker" else ""
            _report(f"{service}: embedded Redis at {place}{hint}")


def _check_task_modules(env: Mapping[str, str]) -> None:
    """Show problems of the user's modules here, because the worker would write them only to its log."""
    if _settings(env).PUNCTUAL_TASK_MODULES and subprocess.call(launcher.argv("check-modules"), env=env):
        sys.exit(1)  # the check has printed the reason


def _write_client_settings(data: Path, address: ServerAddress, env: Mapping[str, str]) -> None:
    # not BROKER_URL, because Celery's command would prefer it to the broker that an app names in its code
    broker = {"PUNCTUAL_BROKER_URL": read_setting("BROKER_URL", env) or ""}
    client = {"PUNCTUAL_URL": address.api, "PUNCTUAL_KEY": address.admin_key} | broker
    lines = [f"export {name}={shlex.quote(value)}\n" for name, value in client.items()]
    supervisor.write_private_file(data / data_folder.CLIENT_SETTINGS, "".join(lines))


def environment(data: Path, urls: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of all processes, with generated values for missing ones. May raise StartError."""
    # the grace period must be shorter than the time limit of `supervisor.stop`
    env = {old_settings.name_in_use("PUNCTUAL_SHUTDOWN_GRACE", os.environ): "3"} | dict(os.environ) | dict(urls)
    env |= {PREFERRED_NAMES[name]: url for name, url in urls.items() if name in PREFERRED_NAMES}
    env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{env.get('PATH', os.defpath)}"}
    env |= {supervisor.DATA_VARIABLE: str(data), "PYTHONUNBUFFERED": "1"}
    generators: dict[str, Callable[[], str]] = {
        "SECRET_KEY": lambda: supervisor.stored_secret(data / "secret_key"),
        "PUNCTUAL_ADMIN_KEY": lambda: supervisor.stored_secret(data / "admin_key"),
        "FLOWER_BASIC_AUTH": lambda: f"admin:{supervisor.stored_secret(data / 'flower_password')}",
        "LOG_FORMAT": lambda: "console",
        "PORT": lambda: str(supervisor.free_port(_settings(env).HOST, 8000)),
        "FLOWER_PORT": lambda: str(supervisor.free_port(_settings(env).HOST, 5555)),
    }
    for name, make in generators.items():
        if not embedded_stores.is_set(name, env):
            env[name] = make()
    return env


def _settings(env: Mapping[str, str]) -> Settings:
    try:
        return Settings.read(env)
    except ValueError as exc:
        raise StartError(str(exc)) from None  # the chain could show a secret


def _server_address(env: Mapping[str, str]) -> ServerAddress:
    settings = _settings(env)
    assert settings.PUNCTUAL_ADMIN_KEY is not None
    for name, port in (("PORT", settings.PORT), ("FLOWER_PORT", settings.FLOWER_PORT)):
        if supervisor.free_port(settings.HOST, port) != port:
            raise StartError(f"{name}: port {port} of {settings.HOST} is in use. Omit {name} to use a free port.")
    return ServerAddress(
        host=WILDCARD_ADDRESSES.get(settings.HOST, settings.HOST),
        port=settings.PORT,
        flower_port=settings.FLOWER_PORT,
        admin_key=settings.PUNCTUAL_ADMIN_KEY.get_secret_value(),
        flower_login=env["FLOWER_BASIC_AUTH"],
        secret_keys=settings.secret_keys,
    )


def migrate(line: str, env: Mapping[str, str], root: Path = ROOT, log: Path | None = None) -> None:
    """Bring the database up to date with the code at `root`. May raise StartError."""
    with log.open("ab") if log else nullcontext() as output:
        result = subprocess.run(
            shell(line), cwd=root, env=env, check=False, start_new_session=True, stdout=output, stderr=output
        )
    if result.returncode:
        raise StartError(f"the migration failed with code {result.returncode}; see {log or 'its output above'}")


def _programs(lines: Mapping[str, str], env: Mapping[str, str], logs: Path) -> list[supervisor.Program]:
    return [
        supervisor.Program(
            name=f"{name}.{number}",
            argv=shell(lines[name]),
            cwd=Path.cwd(),
            env=env if name == "worker" else _without_task_secrets(env),
            log=data_folder.start_log(logs / f"{name}.{number}.log"),
        )
        for name, count in PROCESS_COUNTS.items()
        for number in range(1, count + 1)
    ]


def _without_task_secrets(env: Mapping[str, str]) -> dict[str, str]:
    """Return the settings without the secrets that tasks can use, because only workers need these."""
    return {name: value for name, value in env.items() if not name.startswith(TASK_SECRET_PREFIX)}


def shell(line: str) -> list[str]:
    """Return a command of the Procfile as arguments."""
    # `exec`, because signals must reach the process and not a shell around it
    return ["/bin/sh", "-c", f"exec {line}"]


def is_ready(address: ServerAddress, report_unavailable: Callable[[str], None] = lambda _: None) -> bool:
    """Return whether databases and broker are available and a worker offers its targets."""
    with suppress(OSError, ValueError):
        status, body = address.get("/readyz")
        if status == http.client.OK:
            status, body = address.get("/api/v1/targets")
            return status == http.client.OK and READY_TARGET in {target["name"] for target in json.loads(body)["items"]}
        for service in json.loads(body).get("errors", {}):
            report_unavailable(service)
    return False


@cache  # only once for each service
def _report_unavailable(service: str) -> None:
    _report(f"waiting for {SERVICE_SETTINGS[service]}: no connection; the logs contain the reason")


def _report(step: str) -> None:
    with suppress(OSError):  # the reader of the output may be gone, which must not stop the processes
        print(f"  {step}", flush=True)


def _announce(address: ServerAddress) -> None:
    login, _, password = address.flower_login.partition(":")
    minutes = sign_in_links.LIFETIME // 60
    print(
        f"\nPunctual is ready. Ctrl-C stops all of it.\n\n"
        f"  pages      {address.page}\n"
        f"  sign in    {address.sign_in}   (works once, within {minutes} minutes)\n"
        f"  API        {address.api}   (browse it at {address.page}api/docs)\n"
        f"  Flower     {address.flower}   (user {login}, password {password})\n"
        f"  admin key  {address.admin_key}\n",
        flush=True,
    )


def main() -> int:
    """Parse the command line and run the command."""
    parser = argparse.ArgumentParser(prog=locations.command("server"), description="Run everything on this machine.")
    parser.add_argument("--data", type=locations.path, default=locations.DATA, help="folder for data and secrets")
    parser.add_argument("--procfile", type=locations.path, help="the processes to run")
    parser.add_argument("--yes", action="store_true", help="use sudo without asking if programs are missing")
    options = parser.parse_args()
    supervisor.interrupt_on_signal()
    try:
        serve(options.data, options.procfile, _announce, yes=options.yes)
    except (StartError, OSError) as exc:  # OSError: another account's folder, or a full disk
        print(f"punctual: {exc}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 0
    return 0


if __name__ == "__main__":
    sys.exit(main())
