"""Starts daily jobs with APScheduler and its store in PostgreSQL, and prints the delay of the last start.

The arguments are the slot as a timestamp, and the number of jobs.
"""

import os
import sys
import time
from datetime import UTC, datetime

from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler

starts = []


def note_start():
    starts.append(time.time())


def main():
    slot, count = datetime.fromtimestamp(float(sys.argv[1]), UTC), int(sys.argv[2])
    store = SQLAlchemyJobStore(url=os.environ["DATABASE_URL"])
    # by default, it skips each job that is over a second late
    scheduler = BackgroundScheduler(
        jobstores={"default": store}, job_defaults={"misfire_grace_time": None}, timezone=UTC
    )
    scheduler.start(paused=True)
    for _ in range(count):
        scheduler.add_job(note_start, "cron", hour=slot.hour, minute=slot.minute)
    if datetime.now(UTC) > slot:
        sys.exit("APScheduler was not ready at the slot")
    scheduler.resume()
    while len(starts) < count:
        time.sleep(0.5)
    scheduler.shutdown()
    print(max(starts) - slot.timestamp())


if __name__ == "__main__":
    main()
