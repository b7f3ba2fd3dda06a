"""Run everything on one machine: databases, migrations, then the processes of the Procfile.

The processes run with the same commands as under any other supervisor. Their output goes to files under `logs`.
"""

import argparse
import errno
import http.client
import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from app.notifications import channel_urls
from app.settings import PREFERRED_NAMES, PUBLIC_URL_PATTERN, Settings, read_setting, without_task_secrets
from deploy import embedded_stores, launcher, locations, upgrade
from deploy.local import data_folder, forks, missing_targets, settings_file, start_report, stopping, supervisor
from deploy.local import shards as local_shards
from deploy.local.address import ServerAddress
from deploy.local.supervisor import StartError, SupervisedProcess
from deploy.locations import ROOT
from deploy.service import accounts, notifications

PROCESS_COUNTS = {"web": 1, "beat": 2, "worker": 1, "flower": 1}
SERVICE_DEFAULTS = {
    "PUNCTUAL_SERVER_BEATS": "1",  # a beat that ends is restarted within seconds
    "PUNCTUAL_SERVER_FLOWER": "off",
    "PUNCTUAL_WEB_PROCESSES": "1",
    "PUNCTUAL_WORKER_MIN_PROCESSES": "1",
}
"""Settings that save memory on a small machine."""

SERVICE_POSTGRESQL = {"shared_buffers": "32MB"}
"""PostgreSQL never returns this memory. The system caches the same pages, and frees them when it must."""

LOG_CHECK_INTERVAL = 60.0
READY_TIMEOUT = 300.0
"""Seconds in which the processes must be ready. The first start on a small, busy machine also compiles all modules."""

READY_TARGET = "debug.echo"
"""A target that every worker offers. Once it is listed, a worker is ready."""

WILDCARD_ADDRESSES = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 - addresses to connect to

read = launcher.read_procfile


@dataclass(frozen=True, kw_only=True)
class Mode:
    """How to run the processes."""

    is_service: bool = False
    may_fork: bool = False
    """Whether this process may load the code for the others, which replaces its environment."""
    shards: int | None = None
    """The number of shards to split the embedded database into. None keeps the present ones."""


def serve(
    data: Path,
    procfile: Path | None,
    announce: Callable[[ServerAddress], None],
    *,
    yes: bool = False,
    mode: Mode | None = None,
) -> None:
    """Run everything until KeyboardInterrupt. May raise StartError."""
    mode = mode or Mode()
    manager = notifications.Manager.take_from_environment()
    for name in settings_file.load(data):
        supervisor.print_event("note:", f"{name} in {settings_file.path(data)} is ignored: the environment sets it")
    start_report.step("starting the databases")
    with embedded_stores.stores(data, yes=yes, postgresql=SERVICE_POSTGRESQL if mode.is_service else None) as urls:
        settings_file.create(data)
        start_report.foreign_files(data)
        # from the previous start; a running server holds the lock
        (data / data_folder.CLIENT_SETTINGS).unlink(missing_ok=True)
        env = environment(data.resolve(), urls)
        env |= local_shards.setting(urls, env, mode.shards)
        if mode.is_service:
            env |= {name: value for name, value in SERVICE_DEFAULTS.items() if not embedded_stores.is_set(name, env)}
        address = _server_address(env)
        env |= default_public_url(_settings(env), address)
        start_report.services(data, env, urls)
        processes = _prepare(data, _commands(procfile), env, mode)
        targets = None
        if procfile is None:
            targets = missing_targets.Check.begin(_settings(env), is_shared="DATABASE_URL" not in urls)
        try:
            for process in processes:
                _start(process, mode)
            _wait_until_ready(address, processes, targets)
            _write_client_settings(data, address, env)
            announce(address)
            manager.report_ready()
            while True:
                time.sleep(LOG_CHECK_INTERVAL)
                data_folder.rotate_logs(data)
        except supervisor.Stopped as stop:
            supervisor.print_event("stopping,", f"because {stop}")
            raise
        finally:
            manager.report_stopping(_settings(env).PUNCTUAL_SHUTDOWN_GRACE)
            stopping.stop(processes, address, _settings(env), is_service=mode.is_service)


def _prepare(data: Path, commands: Mapping[str, str], env: Mapping[str, str], mode: Mode) -> list[SupervisedProcess]:
    """Check the settings, migrate the database, and return the processes to start."""
    _check_task_modules(env)
    for warning in channel_urls.warnings(_settings(env).PUNCTUAL_CHANNEL_NAME):
        supervisor.print_event("warning:", warning)
    logs = data / data_folder.LOGS
    for shard, url in enumerate(_settings(env).database_urls):
        upgrade.back_up_if_outdated(url.get_secret_value(), data, start_report.step, shard)
    start_report.step("migrating the database")
    migrate(commands["release"], without_task_secrets(env), Path.cwd(), log=data_folder.start_log(logs / "release.log"))
    local_shards.split(data, env)
    programs = _programs(commands, env, logs)
    start_report.step(f"starting {', '.join(program.name for program in programs)}; their logs are in {logs}")
    if mode.may_fork:
        forks.load_code(without_task_secrets(env))
    return [SupervisedProcess(program, supervisor.print_event) for program in programs]


def _start(process: SupervisedProcess, mode: Mode) -> None:
    command = process.program.name.partition(".")[0]
    # the loaded code has the queues of the first shard
    if mode.may_fork and launcher.is_python(command) and "PUNCTUAL_SHARD" not in process.program.env:
        process.start(partial(forks.start, command))
    else:
        process.start()


def _wait_until_ready(
    address: ServerAddress, processes: Collection[SupervisedProcess], targets: missing_targets.Check | None
) -> None:
    def has_started() -> bool:
        if not is_ready(address, start_report.unavailable):
            return False
        return (targets is None or targets.has_worker()) and (not has_shards or local_shards.have_processes(address))

    has_shards = any("PUNCTUAL_SHARD" in process.program.env for process in processes)

    supervisor.wait_until(has_started, processes, timeout=READY_TIMEOUT, name="the page or the worker")
    if targets is not None:
        for warning in targets.warnings():
            supervisor.print_event("warning:", warning)


def _commands(procfile: Path | None) -> dict[str, str]:
    """Return the command of each kind of process. The lines of our Procfile work only in its own folder."""
    if procfile or Path.cwd() == ROOT:
        return read(procfile or ROOT / "Procfile")
    return {name: shlex.join(launcher.argv(name)) for name in ("release", *PROCESS_COUNTS)}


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
    env = dict(os.environ) | dict(urls)
    env |= {PREFERRED_NAMES[name]: url for name, url in urls.items() if name in PREFERRED_NAMES}
    env |= {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{env.get('PATH', os.defpath)}"}
    env |= {supervisor.DATA_VARIABLE: str(data), "PYTHONUNBUFFERED": "1"}
    generators: dict[str, Callable[[], str]] = {
        "SECRET_KEY": lambda: supervisor.stored_secret(data / "secret_key"),
        "PUNCTUAL_ADMIN_KEY": lambda: supervisor.stored_secret(data / "admin_key"),
        "FLOWER_BASIC_AUTH": lambda: f"admin:{supervisor.stored_secret(data / 'flower_password')}",
        "LOG_FORMAT": lambda: "console",
        "PUNCTUAL_ASYNC_MIN_PROCESSES": lambda: "1",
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
    ports = {"PORT": settings.PORT}
    if settings.PUNCTUAL_SERVER_FLOWER:
        ports["FLOWER_PORT"] = settings.FLOWER_PORT
    for name, port in ports.items():
        if supervisor.free_port(settings.HOST, port) != port:
            raise StartError(f"{name}: port {port} of {settings.HOST} is in use. Omit {name} to use a free port.")
    return ServerAddress(
        host=WILDCARD_ADDRESSES.get(settings.HOST, settings.HOST),
        port=settings.PORT,
        flower_port=settings.FLOWER_PORT,
        admin_key=settings.PUNCTUAL_ADMIN_KEY.get_secret_value(),
        flower_login=env["FLOWER_BASIC_AUTH"] if settings.PUNCTUAL_SERVER_FLOWER else "",
        secret_keys=settings.secret_keys,
    )


def default_public_url(settings: Settings, address: ServerAddress) -> dict[str, str]:
    """Return the setting that makes notifications link to this server, unless the operator must choose the address.

    The sign-in needs the address that is registered at its provider, so it must keep reporting a missing setting.
    """
    if settings.PUNCTUAL_PUBLIC_URL or settings.PUNCTUAL_OIDC_ISSUER or not PUBLIC_URL_PATTERN.fullmatch(address.page):
        return {}
    return {"PUNCTUAL_PUBLIC_URL": address.page}


def migrate(line: str, env: Mapping[str, str], root: Path = ROOT, log: Path | None = None) -> None:
    """Bring the database up to date with the code at `root`. May raise StartError."""
    with log.open("ab") if log else nullcontext() as output:
        result = subprocess.run(
            shell(line), cwd=root, env=env, check=False, start_new_session=True, stdout=output, stderr=output
        )
    if result.returncode:
        raise StartError(f"the migration failed with code {result.returncode}; see {log or 'its output above'}")


def _programs(lines: Mapping[str, str], env: Mapping[str, str], logs: Path) -> list[supervisor.Program]:
    settings = _settings(env)
    counts = PROCESS_COUNTS | {"beat": settings.PUNCTUAL_SERVER_BEATS, "flower": int(settings.PUNCTUAL_SERVER_FLOWER)}

    def program(command: str, name: str, own_env: Mapping[str, str]) -> supervisor.Program:
        return supervisor.Program(
            name=name,
            argv=shell(lines[command]),
            cwd=Path.cwd(),
            env=own_env if command == "worker" else without_task_secrets(own_env),
            log=data_folder.start_log(logs / f"{name}.log"),
        )

    numbered = [(command, number) for command, count in counts.items() for number in range(1, count + 1)]
    programs = [program(command, f"{command}.{number}", env) for command, number in numbered]
    for shard in range(1, len(settings.database_urls)):
        for command, number in numbered:
            if command in {"beat", "worker"}:
                programs.append(
                    program(command, f"{command}.{number}.shard{shard}", {**env, "PUNCTUAL_SHARD": str(shard)})
                )
    return programs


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


def main() -> int:
    """Parse the command line and run the command."""
    parser = argparse.ArgumentParser(prog=locations.command("server"), description="Run everything on this machine.")
    parser.add_argument("--data", type=locations.path, default=locations.DATA, help="folder for data and secrets")
    parser.add_argument("--procfile", type=locations.path, help="the processes to run")
    parser.add_argument("--yes", action="store_true", help="use sudo without asking if programs are missing")
    parser.add_argument(
        "--service",
        action="store_true",
        help="run for a service manager: one beat, no Flower, no secrets in the output",
    )
    parser.add_argument("--shards", type=int, metavar="N", help="split the embedded database into N, to try shards")
    options = parser.parse_args()
    announce = start_report.service_ready if options.service else start_report.ready
    mode = Mode(is_service=options.service, may_fork=options.procfile is None, shards=options.shards)
    supervisor.interrupt_on_signal()
    try:
        accounts.leave_root(options.data)
        if mode.may_fork:
            forks.restart_interpreter(options.data)
        serve(options.data, options.procfile, announce, yes=options.yes, mode=mode)
    except (StartError, OSError) as exc:  # OSError: another account's folder, or a full disk
        print(f"punctual: {exc}", file=sys.stderr)
        if isinstance(exc, OSError) and exc.errno == errno.ENOSPC:
            print(
                f"punctual: free some space on the disk of {options.data.resolve()}, and start again", file=sys.stderr
            )
        return 1
    except KeyboardInterrupt:
        return 0
    return 0


if __name__ == "__main__":
    sys.exit(main())
