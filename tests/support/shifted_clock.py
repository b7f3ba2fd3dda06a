"""A time of day that a test can shift for the processes of one server. The machine's own clock stays as it is.

libfaketime cannot do this: with a real monotonic clock, its version in Debian 12 breaks Python's `time.sleep`.
"""

import os
import shutil
import struct
import subprocess

from deploy.server.stores import embedded_postgres, embedded_stores, postgres_tools
from support.stores import need

SOURCE = """
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile long *shift;

__attribute__((constructor)) static void load(void) {
    int file = open(SHIFT_FILE, O_RDONLY);
    shift = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t id, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, id, now);
    if (shift && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) now->tv_sec += *shift;
    return result;
}

int gettimeofday(struct timespec *now, void *zone) {
    if (!now) return 0;
    clock_gettime(CLOCK_REALTIME, now);
    now->tv_nsec /= 1000;
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}
"""


class ShiftedClock:
    """PostgreSQL's account must be able to enter the `folder`."""

    def __init__(self, folder):
        need("Linux with a C compiler", there=os.uname().sysname == "Linux" and shutil.which("cc"))
        self.seconds = 0
        self.file = folder / "shift"
        self.file.write_bytes(struct.pack("l", 0))
        library = folder / "clock.so"
        command = ["cc", "-shared", "-fPIC", f'-DSHIFT_FILE="{self.file}"', "-xc", "-", "-o", library]
        subprocess.run(command, input=SOURCE, text=True, check=True)
        # The server clears the environment of its databases, so it finds scripts in their place.
        postgres = postgres_tools.default("postgres", embedded_postgres.OLDEST_VERSION).resolve()
        programs = {"postgres": postgres, "initdb": postgres.with_name("initdb")}
        programs["redis-server"] = embedded_stores.redis_server()
        for name, program in programs.items():
            (folder / name).write_text(f'#!/bin/sh\nLD_PRELOAD={library} exec {program} "$@"\n')
        for path in (folder, *folder.iterdir()):
            path.chmod(0o755)
        self.environment = {"LD_PRELOAD": str(library), "PATH": f"{folder}{os.pathsep}{os.environ['PATH']}"}

    def jump(self, seconds):
        self.seconds += seconds
        with self.file.open("r+b") as file:
            file.write(struct.pack("l", self.seconds))
