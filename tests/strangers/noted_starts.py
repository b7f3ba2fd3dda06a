"""A target for each executor. Each appends its start to a file."""

import time
from pathlib import Path

from celery import shared_task


def note(path, name):
    with Path(path).open("a", encoding="utf-8") as file:
        file.write(f"{time.time()} {name}\n")
    print(name)


@shared_task(name="noted.plain")
def plain(path, name, seconds=0):
    note(path, name)
    time.sleep(seconds)


@shared_task(name="noted.threaded", threaded=True)
def threaded(path, name):
    note(path, name)


@shared_task(name="noted.async")
async def on_loop(path, name):
    note(path, name)
