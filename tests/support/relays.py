"""The parts of a connected worker's helper process, in the test's process and without their threads."""

import os

import pytest
from celery import Celery

from punctual.celery.execution.spawning import Channels, SharedMemory
from punctual.celery.worker.beside.relay import Relay


@pytest.fixture
def relay():
    channels = Channels()
    yield Relay(Celery("shop", set_as_current=False), "celery@shop", channels, os.getpid(), None)
    for socket in (*channels.reports, *channels.claims):
        socket.close()
    for memory in vars(channels).values():
        if isinstance(memory, SharedMemory):
            os.close(memory.descriptor)
