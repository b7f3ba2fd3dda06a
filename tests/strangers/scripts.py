"""Two targets: `script` executes any code, and `neighbour` reports the state of its process."""

import gc
import logging
import os
import signal
import sys
from pathlib import Path

from celery import shared_task

log = logging.getLogger("shop")

GLOBALS = {"log": log}


@shared_task(name="script")
def script(code):
    exec(f"import io, logging.config, os, signal, sys\n{code}", GLOBALS)
    return GLOBALS.pop("result", None)


@shared_task(name="neighbour")
def neighbour():
    gc.collect()
    print("printed", flush=True)
    print("complained", file=sys.stderr, flush=True)
    log.debug("hidden")
    log.info("logged")
    os.write(1, b"written\n")
    state = [str(Path.cwd()), sys.stdin.read(), repr(signal.getsignal(signal.SIGTERM))]
    return {"process": os.getpid(), "state": state}
