"""Workers and brokers as nodes of pytest-celery, whose containers come from one of our engines."""

import re
import time
from contextlib import suppress

import amqp
import psutil
import pytest
import pytest_celery
from docker.errors import APIError
from pytest_celery import CeleryTestContainer, CeleryTestWorker, CeleryWorkerContainer, RabbitMQTestBroker
from pytest_docker_tools.exceptions import ContainerFailed

from support.engines import AMQP
from support.ports import free_port


class Container(CeleryTestContainer):
    """A container or a process that shares the network of this machine."""

    @property
    def process(self):
        """Return the main process, whose children execute the runs."""
        return psutil.Process(self.attrs["State"]["Pid"])

    def ready(self):
        """Return whether the node is ready, without waiting. The method of pytest-celery polls only once per second."""
        if self.has_ended():
            raise ContainerFailed(self, f"{self.name} ended before it was ready: {self.tail()}")
        return self.status == "running" and (self.ready_prompt or "") in self.logs()

    def has_ended(self):
        self.reload()
        return self.status == "exited"

    def kill(self, signal=None):
        with suppress(APIError):  # it may have ended meanwhile
            super().kill(signal)

    def restart(self, timeout=10):
        """Restart the node without waiting for it."""
        self._container.restart(timeout=timeout)

    def wait(self, within):
        """Wait until the node has ended, and return its exit code."""
        end = time.monotonic() + within
        while not self.has_ended():
            if time.monotonic() > end:
                pytest.fail(f"{self.name} did not end within {within} s: {self.tail()}")
            time.sleep(0.02)
        return self.attrs["State"]["ExitCode"]

    def tail(self, lines=30):
        return "\n".join(self.logs().splitlines()[-lines:])

    def teardown(self):
        self._container.remove(v=True, force=True)


class WorkerContainer(Container, CeleryWorkerContainer):
    pass


class Worker(CeleryTestWorker):
    def hostname(self):
        """Return the name that the worker chose for itself."""
        return re.search(r"(\S+@\S+) ready\.", self.logs())[1]


class RabbitMQContainer(Container, pytest_celery.RabbitMQContainer):
    def ready(self):
        return super().ready() and self.server_version() is not None  # the log may be from an earlier start

    @property
    def port(self):
        [port] = self.ports[AMQP]
        return port

    @property
    def url(self):
        return self.host_url  # workers share the network of this machine

    def connect(self):
        return amqp.Connection(host=f"127.0.0.1:{self.port}", connect_timeout=3, read_timeout=3)

    def server_version(self):
        """Return the version of the server, or None if it does not open a channel yet."""
        with suppress(OSError, amqp.AMQPError), self.connect() as connection:
            connection.channel()
            return tuple(int(part) for part in connection.server_properties["version"].split(".")[:3])
        return None

    def consumers(self, queue="default"):
        """Return the number of consumers of a queue, or None if it cannot be read yet."""
        with suppress(OSError, amqp.AMQPError), self.connect() as connection:
            return connection.channel().queue_declare(queue, passive=True).consumer_count
        return None


def rabbitmq(engine, consumer_timeout):
    """Start a RabbitMQ whose consumers must acknowledge a message within `consumer_timeout` seconds."""
    # so that the timeout is checked every second
    time_limit = f"-rabbit consumer_timeout {int(consumer_timeout * 1000)} -rabbit channel_tick_interval 1000"
    env = {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": time_limit}
    return RabbitMQTestBroker(RabbitMQContainer(engine.rabbitmq(free_port(), env)))
