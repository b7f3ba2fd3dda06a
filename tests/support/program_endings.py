"""Ends attempts as a worker's process does, and prints the ways of starting a program that left one running."""

import multiprocessing
import os
import subprocess
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

SCRIPT = "sleep 60 >/dev/null 2>&1 & echo $! >{0}.new; mv {0}.new {0}"


def in_background(file):
    subprocess.run(["sh", "-c", SCRIPT.format(file)], check=True)


def in_executor(method):
    def start(file):
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as processes:
            processes.submit(in_background, file).result()

    return start


def survives(start, *, has_whole_process):
    import psutil  # noqa: PLC0415 - spawned children import this module

    from workers.programs import tracking  # noqa: PLC0415

    programs = tracking.Programs(SimpleNamespace(run=uuid4(), attempt=1))
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "pid")
        if has_whole_process:
            with programs.in_whole_process():
                start(file)
        else:
            token = tracking.current.set(programs)
            start(file)
            tracking.current.reset(token)
        program = psutil.Process(int(file.read_text()))
    programs.end()
    try:
        is_alive = program.status() != psutil.STATUS_ZOMBIE
        program.kill()
    except psutil.NoSuchProcess:
        return False
    return is_alive


def main():
    from workers.attempt import child_processes  # noqa: PLC0415

    child_processes.allow()
    ways = {"subprocess": in_background, "default": in_executor(None)}
    ways |= {method: in_executor(method) for method in ("forkserver", "spawn")}
    for name, start in ways.items():
        with tempfile.TemporaryDirectory() as folder:  # an earlier run, which starts the helpers of `multiprocessing`
            start(Path(folder, "pid"))
            os.kill(int(Path(folder, "pid").read_text()), 9)
        for has_whole_process in (True, False):
            if survives(start, has_whole_process=has_whole_process):
                print(name, "in a pool process" if has_whole_process else "in a thread")
    print("default:", multiprocessing.get_start_method())


if __name__ == "__main__":
    main()
