"""A process ends in time after SIGTERM, even if its threads wait forever."""

import os
import signal
import subprocess
import sys
import time

import pytest
from support.stores import ROOT

from app.process import deadline
from deploy.server import supervisor

START = """
import ctypes, os, signal, sys, threading, time
from app.process import deadline
from app.telemetry import logs
logs.configure()
signal.signal(signal.SIGTERM, lambda *_: None)
deadline.watch()
"""

A_LOCK = """
lock = threading.Lock()
lock.acquire()
print('ready', flush=True)
lock.acquire()
"""

A_LOCK_IN_C = """
lock = ctypes.create_string_buffer(64)
ctypes.CDLL(None).pthread_mutex_lock(lock)
print('ready', flush=True)
ctypes.CDLL(None).pthread_mutex_lock(lock)
"""

A_THREAD_AT_THE_END = """
threading.Thread(target=time.sleep, args=(60,)).start()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
print('ready', flush=True)
time.sleep(60)
"""

A_LOG_THAT_NOBODY_READS = """
print('ready', flush=True)
while True:
    print('a line' * 100)
"""


@pytest.fixture
def start():
    """Start a Python process with a grace period of 0.5 s, and wait until it has printed `ready`."""
    started = []

    def run(code):
        env = os.environ | {"PUNCTUAL_SHUTDOWN_GRACE": "0.5"}
        process = subprocess.Popen([sys.executable, "-c", START + code], cwd=ROOT, env=env, stdout=subprocess.PIPE)
        started.append(process)
        assert process.stdout.readline() == b"ready\n"
        return process

    yield run
    for process in started:
        process.kill()
        process.wait()
        process.stdout.close()


@pytest.mark.slow
def test_a_process_ends_in_time_whatever_it_waits_for(start):
    codes = (A_LOCK, A_LOCK_IN_C, A_THREAD_AT_THE_END, A_LOG_THAT_NOBODY_READS)
    processes = [start(code) for code in codes]
    started_at = time.monotonic()
    for process in processes:
        process.send_signal(signal.SIGTERM)
    assert [process.wait(timeout=15) for process in processes] == [1] * len(codes)
    assert time.monotonic() - started_at >= deadline.FORCE_AFTER
    assert b"ended by force" in processes[0].stdout.read()


@pytest.mark.slow
def test_a_signal_to_a_child_process_does_not_end_its_parent(start):
    code = """
child = os.fork()
if not child:
    time.sleep(60)
print('ready', flush=True)
time.sleep(0.5)
os.kill(child, signal.SIGTERM)
time.sleep(6)
print('alive', flush=True)
os.kill(child, signal.SIGKILL)
"""
    process = start(code)
    assert process.stdout.readline() == b"alive\n"


def test_a_process_can_close_its_files_before_it_restarts(start):
    code = """
threading.excepthook = lambda error: print(error.exc_type, flush=True)
[thread] = [thread for thread in threading.enumerate() if thread.name == 'deadline']
print('ready', flush=True)
os.close(signal.set_wakeup_fd(-1))
thread.join()
print('stopping:', deadline.is_stopping(), flush=True)
"""
    assert start(code).stdout.read() == b"stopping: False\n"


IDLE_AT_THE_END_OF_GRACE = """
import time
import billiard
from workers.node import shutdown

grace = shutdown.GracePeriod(billiard.Pool(1), seconds=0)
print(time.monotonic(), flush=True)
grace.start()
time.sleep(60)
"""


@pytest.mark.slow
def test_a_worker_without_runs_gets_the_whole_time_for_its_orderly_end():
    argv = [sys.executable, "-c", IDLE_AT_THE_END_OF_GRACE]
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, start_new_session=True) as process:
        grace_ended_at = float(process.stdout.readline())
        code = process.wait()
        supervisor.kill_group(process.pid)  # its pool process
    assert code == 1
    assert time.monotonic() - grace_ended_at >= deadline.FORCE_AFTER
