"""The web, beat, worker and Flower processes of a server: their commands and settings, and how they are started."""

import json
import math
import os
import re
import socket
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from app import machine
from app.monitoring import backups, disks
from app.settings import DEFAULT_PREFIX, without_task_secrets
from deploy import launcher
from deploy.server import supervisor
from deploy.server.folder import data_folder
from deploy.server.folder.configuration import Configuration
from deploy.server.running.children import forks, run_lines
from deploy.server.supervisor import Process, Program, SupervisedProcess

COMMANDS = ("web", "beat", "worker", "flower")

COMMON_NAMES = {"web": ("PORT",), "flower": ("FLOWER_PORT", "FLOWER_BASIC_AUTH")}
"""The generated values that gunicorn and Flower read under their common names."""

BACKLOG = 2048
"""Connections that may wait for web. This is gunicorn's default."""


class Processes:
    """All processes that may still run, including those that a reload is starting or has replaced."""

    def __init__(self, lines: Mapping[str, str], logs: Path, *, has_backup_timer: bool = False) -> None:
        self.has_backup_timer = has_backup_timer
        self.lines = lines
        self.logs = logs
        self.all: list[SupervisedProcess] = []
        self.web_socket: socket.socket | None = None
        """The port of web. Old and new processes share it, so that no connection is refused between them."""
        self.code: forks.LoadedCode | None = None
        self.restart_pipe, self._restart_writer = os.pipe()
        """Becomes readable when `fork_restarts` has work."""
        os.set_blocking(self.restart_pipe, False)
        os.set_blocking(self._restart_writer, False)

    def open_port(self, config: Configuration) -> None:
        """May raise OSError."""
        host, port = config.settings.HOST, config.settings.PORT
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.web_socket = socket.create_server((host, port), family=family, backlog=BACKLOG)

    def close_port(self) -> None:
        if self.web_socket:
            self.web_socket.close()

    def programs(self, config: Configuration) -> list[Program]:
        if config.machine:
            return [self._program("worker.1", config, {})]
        settings = config.settings
        counts = {"beat": settings.PUNCTUAL_SERVER_BEATS, "flower": int(settings.PUNCTUAL_SERVER_FLOWER)}
        numbered = [(command, number + 1) for command in COMMANDS for number in range(counts.get(command, 1))]
        programs = [self._program(f"{command}.{number}", config, {}) for command, number in numbered]
        for shard in range(1, len(settings.database_urls)):
            for command, number in numbered:
                if command in {"beat", "worker"}:
                    name = f"{command}.{number}.shard{shard}"
                    programs.append(self._program(name, config, {"PUNCTUAL_SHARD": str(shard)}))
        return programs

    def environment(self, command: str, config: Configuration) -> dict[str, str]:
        """Return the variables of a command. A line of the Procfile also gets the generated values that it names."""
        env = dict(config.env)
        in_line = re.findall(r"\$\{?(\w+)", self.lines[command])
        for name in (*COMMON_NAMES.get(command, ()), *in_line):
            if not env.get(name) and DEFAULT_PREFIX + name in env:
                env[name] = env[DEFAULT_PREFIX + name]
        return env if command == "worker" else without_task_secrets(env)

    def _program(self, name: str, config: Configuration, own_env: Mapping[str, str]) -> Program:
        command = name.partition(".")[0]
        env = {**self.environment(command, config), **own_env}
        descriptors: tuple[int, ...] = ()
        if command in {"worker", "flower"}:
            # The modules were checked before. A process that is restarted later must not end over a new mistake.
            env.pop("PUNCTUAL_SKIP_BROKEN_MODULES_FILE", None)
            env["PUNCTUAL_SKIP_BROKEN_MODULES"] = "on"
        env |= run_lines.variables(self.logs.parent.resolve())
        if command == "beat" and not own_env:  # all shards share the disk, so only the first one reports it
            data = Path(env[supervisor.DATA_VARIABLE])
            env[disks.FOLDERS_VARIABLE] = json.dumps([str(data), str(data / data_folder.POSTGRESQL)])
            env[backups.FOLDER_VARIABLE] = str(data / data_folder.BACKUPS) if self.has_backup_timer else ""
        if command == "web" and self.web_socket:
            descriptors = (self.web_socket.fileno(),)
            grace = math.ceil(config.settings.PUNCTUAL_SHUTDOWN_GRACE)
            options = f"--bind=fd://{descriptors[0]} --graceful-timeout={grace}"
            env["GUNICORN_CMD_ARGS"] = f"{options} {env.get('GUNICORN_CMD_ARGS', '')}"
        arguments = [f"--queues={','.join(config.queues)}"] if command == "worker" and config.queues else []
        return Program(
            name=name,
            argv=shell(" ".join([self.lines[command], *arguments])),  # the names of queues need no quotes
            arguments=arguments,
            cwd=Path.cwd(),
            env=env,
            log=data_folder.start_log(self.logs / f"{name}.log"),
            descriptors=descriptors,
        )

    def start(self, program: Program) -> SupervisedProcess:
        """Start a program, if possible as a fork. Call this on the main thread. May raise StartError."""
        process = SupervisedProcess(program, supervisor.print_event)
        process.on_start = machine.kill_before_parent
        process.request_fork = self._request_fork
        self.all.append(process)  # first, because a stop signal may raise at any instruction
        process.start(self._fork_for(program))
        return process

    def fork_restarts(self) -> None:
        """Restart ended processes as forks. Call this on the main thread.

        A fresh process would share no memory, although a lack of memory may have ended the last one.
        """
        with suppress(BlockingIOError):
            os.read(self.restart_pipe, 1024)
        for process in self.all:
            if process.is_restart_due and not process.is_leaving:
                with suppress(OSError):  # the Procfile is being replaced, and the process's own thread takes over
                    process.restart(self._fork_for(process.program))

    def _request_fork(self) -> None:
        with suppress(BlockingIOError):  # the main thread has not read the earlier requests
            os.write(self._restart_writer, b".")

    def _fork_for(self, program: Program) -> Callable[[Program], Process] | None:
        """Return the function that forks a program, or None if it needs a fresh process."""
        # the loaded code has the queues of the first shard
        may_fork = self.code and "PUNCTUAL_SHARD" not in program.env and self.code.fits(program.env)
        if may_fork and launcher.is_python(program.command):
            return partial(forks.start, program.command, arguments=program.arguments)
        return None

    def forget_ended(self) -> list[SupervisedProcess]:
        """Remove and return the processes that have ended for good."""
        ended = [process for process in self.all if not process.is_running]
        self.all = [process for process in self.all if process not in ended]
        return ended


def of_command(processes: Collection[SupervisedProcess], *commands: str) -> list[SupervisedProcess]:
    return [process for process in processes if process.program.command in commands]


def shell(line: str) -> list[str]:
    """Return a command of the Procfile as arguments."""
    # `exec`, because signals must reach the process and not a shell around it
    return ["/bin/sh", "-c", f"exec {line}"]
