"""The engine that runs the nodes of the tests: Docker if it is available, otherwise processes on this machine.

Each starts a `Container` for pytest-celery: one of Docker, or a `Process` with the same interface.
"""

import gc
import os
import shlex
import socket
import tempfile
import warnings
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from itertools import count
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from subprocess import TimeoutExpired
from uuid import uuid4

import docker
import yaml
from docker.errors import DockerException

from deploy import launcher
from deploy.server import supervisor
from deploy.server.supervisor import Program
from drill import servers
from support.fork_server import ForkServer
from support.ports import free_port
from support.stores import ROOT

AMQP = "5672/tcp"
"""The port of RabbitMQ in the notation of Docker."""

LABEL = "punctual.tests"
"""A label to find containers that killed tests have left behind."""


def find(folder):
    """Return Docker if it is available, otherwise this machine, which stores logs and data in `folder`."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        with suppress(DockerException):
            return Docker(docker.from_env())  # this call fails if Docker does not answer
        gc.collect()  # if the connection fails, Docker's client does not close its socket
    return Machine(folder)


def procfile_argv(command, options):
    line = launcher.read_procfile(ROOT / "Procfile")[command]
    return ["bash", "-c", f"exec {line} {options}"]


def changes_the_start_of_python(env):
    """Return whether PYTHONPATH has code that only a new interpreter would execute."""
    return any(Path(folder, "sitecustomize.py").exists() for folder in env.get("PYTHONPATH", "").split(os.pathsep))


class Docker:
    """Starts containers. They share the network, the temporary folder and the user of this machine."""

    has_rabbitmq = True

    def __init__(self, client):
        self.client = client

    def close(self):
        self.client.close()

    def python(self, name, argv, env, folder=None):
        """Run a command in the image of the Dockerfile, in a folder of the checkout or in that of the image."""
        shared = {tempfile.gettempdir(): "rw"} | ({str(folder): "ro"} if folder else {})
        return self._run(
            name,
            self._image,
            argv,
            environment={key: value for key, value in env.items() if key != "PATH"},  # the image has its own PATH
            network_mode="host",
            user=f"{os.getuid()}:{os.getgid()}",
            volumes={path: {"bind": path, "mode": mode} for path, mode in shared.items()},
            working_dir=str(folder) if folder else None,
        )

    def procfile(self, name, command, options, env):
        """Run a command of the Procfile."""
        return self.python(name, procfile_argv(command, options), env)

    def rabbitmq(self, port, env):
        """Run RabbitMQ as in the Compose file, on this port of the machine."""
        compose = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
        image = compose["services"]["rabbitmq"]["image"]
        return self._run("rabbitmq", image, environment=env, ports={AMQP: ("127.0.0.1", port)})

    def _run(self, name, *command, **options):
        started = self.client.containers.run(*command, **options, detach=True, labels={LABEL: name})
        started.reload()  # the attributes are from before the start
        return started

    @cached_property
    def _image(self):
        # This client has no BuildKit. Without a target it would build every stage, and the gateway's needs BuildKit.
        return self.client.images.build(path=str(ROOT), target="processes", tag="punctual:tests", rm=True)[0]


class Machine:
    """Starts processes."""

    def __init__(self, folder):
        self.folder = folder
        self._numbers = count(1)
        self._fork_server = None

    def close(self):
        if self._fork_server:
            self._fork_server.close()

    @property
    def has_rabbitmq(self):
        return servers.has_rabbitmq()

    def python(self, name, argv, env, folder=ROOT):
        return Process(self._program(name, argv, env, folder))

    def procfile(self, name, command, options, env):
        """Run a command of the Procfile, as a fork if possible. `test_releases.py` runs the commands themselves."""
        program = self._program(name, procfile_argv(command, options), env, ROOT)
        if changes_the_start_of_python(env):
            return Process(program)
        self._fork_server = self._fork_server or ForkServer()
        return Process(program, spawn=partial(self._fork_server.spawn, command, shlex.split(options)))

    def _program(self, name, argv, env, folder):
        log = self.folder / f"{next(self._numbers)}.{name}.log"
        return Program(name=name, argv=argv, cwd=folder, env=env, log=log)

    def rabbitmq(self, port, env):
        home = self.folder / f"{next(self._numbers)}.rabbitmq"
        home.mkdir()
        epmd, node = servers.rabbitmq_programs(home / "rabbitmq", port, free_port())
        # in one session, so that the port mapper ends with the node
        argv = ["bash", "-c", f"{shlex.join(epmd.argv)} & exec {shlex.join(node.argv)}"]
        return Process(replace(node, argv=argv, env=node.env | env), {AMQP: port})


class Process:
    """A program with the part of the interface of Docker's `Container` that pytest-celery and the tests use."""

    def __init__(self, program, ports=None, spawn=supervisor.spawn):
        self.id = uuid4().hex
        self.name = program.name
        self._program = program
        self._ports = ports or {}
        self._spawn = spawn
        self._process = spawn(program)

    @property
    def status(self):
        return "running" if self._process.poll() is None else "exited"

    @property
    def attrs(self):
        code = self._process.poll() or 0
        return {
            "Config": {
                "Env": [f"{name}={value}" for name, value in self._program.env.items()],
                "Hostname": socket.gethostname(),
            },
            "NetworkSettings": {
                "Networks": {},
                "Ports": {name: [{"HostPort": str(port)}] for name, port in self._ports.items()},
            },
            "State": {"ExitCode": code if code >= 0 else 128 - code, "Pid": self._process.pid},
        }

    def reload(self):
        """Do nothing, because the attributes are always up to date."""

    def logs(self):
        return self._program.log.read_bytes()

    def kill(self, signal=None):
        number = Signals[signal] if isinstance(signal, str) else signal or SIGKILL
        # after SIGTERM a worker's children must finish their runs, so only SIGKILL goes to all
        if number != SIGKILL:
            self._process.send_signal(number)
        elif self.status == "running":
            supervisor.kill_group(self._process.pid)
            self._process.wait()

    def restart(self, timeout=10):
        with suppress(TimeoutExpired):
            self._process.send_signal(SIGTERM)
            self._process.wait(timeout)
        self.kill()
        self._process = self._spawn(self._program)

    def remove(self, **_options):
        """End the process. Its log is kept to explain failed tests."""
        self.kill()
