"""A `punctual server` with a small private /dev/shm and disk, and the events that happen to them."""

import errno
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from deploy.server.stores.postgres_account import Command
from deploy.server.supervisor import leftovers
from support.joined_machines import Server
from support.stores import need, poll

MOUNTS = 'mount -t tmpfs -o size=16m none /dev/shm; mount -t tmpfs -o size=400m,mode=755 none "$0"; echo up; read -r _'


class Mounts:
    """A mount namespace. This process reaches its files through /proc."""

    def __init__(self, pid, disk):
        self.pid = pid
        self.shm = self._private(Path("/dev/shm"))
        self.disk = self._private(disk)

    def _private(self, path):
        inside = Path(f"/proc/{self.pid}/root{path}")
        assert inside.stat().st_dev != path.stat().st_dev  # tests fill and empty it
        return inside

    def argv(self, folder):
        """Return the words before a command that runs in this namespace."""
        return ["nsenter", f"--target={self.pid}", "--mount", "env", f"--chdir={folder}"]


@contextmanager
def private_mounts(disk):
    need("root, and mount namespaces", there=Command(argv=["unshare", "--mount", "true"]).succeeds())
    argv = ["unshare", "--mount", "--propagation=private", "sh", "-ec", MOUNTS, disk]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout.readline() == "up\n"
        yield Mounts(holder.pid, disk)


class SmallServer(Server):
    def __init__(self, data, folder, mounts):
        self.mounts = mounts
        super().__init__(data, folder)

    def argv(self, *words):
        return [*self.mounts.argv(self.folder), *super().argv(*words)]

    def set(self, **settings):
        self.env |= settings


def fill(folder, leave=0):
    """Use up the space of a file system, except for `leave` bytes. Return the file that holds it."""
    file = folder / "filler"
    with file.open("ab", buffering=0) as output:
        while (free := shutil.disk_usage(folder).free) > leave:
            try:
                output.write(bytes(min(free - leave, 1 << 20)))
            except OSError as exc:
                if exc.errno != errno.ENOSPC:  # another process has taken the rest
                    raise
    return file


def empty(folder):
    for path in folder.iterdir():
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)


def lose_power(process, data):
    """Kill a server with all its processes. They are stopped first, so that none can react to the end of another."""
    stopped = set()
    while found := _processes(process, data) - stopped:  # a process may fork before its signal arrives
        _send(found, signal.SIGSTOP)
        stopped |= found
    _send(stopped, signal.SIGKILL)
    process.wait()
    poll(lambda: not any(map(leftovers.is_alive, stopped)), within=30)


def _processes(process, data):
    server = psutil.Process(process.pid)
    orphans = [each for each in psutil.process_iter() if leftovers._belongs_to(each, data)]
    return {server, *server.children(recursive=True), *orphans}


def _send(processes, number):
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.send_signal(number)


@contextmanager
def reused_process_id(postgresql):
    """Give the id in PostgreSQL's locks to another process of its account, as a reboot may."""
    owner = postgresql.stat().st_uid
    with subprocess.Popen(["sleep", "600"], user=None if owner == os.geteuid() else owner) as other:
        try:
            for lock in (postgresql / "postmaster.pid", *postgresql.glob(".s.PGSQL.*.lock")):
                if lock.exists():
                    lock.write_text(f"{other.pid}\n" + lock.read_text().partition("\n")[2])
            yield
            assert other.poll() is None
        finally:
            other.kill()
