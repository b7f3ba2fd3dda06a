"""The app whose schedule a release stores. One entry stands in its code, and two are in RedBeat."""

import os
import subprocess
import sys
from contextlib import contextmanager

from celery import Celery
from celery.schedules import crontab
from redbeat import RedBeatSchedulerEntry

from releases.system import KEY


@contextmanager
def following_beat(system, release, *, disables=True):
    """Run the app's `celery beat` with Punctual's scheduler. An entry that was never enabled gets no task."""
    env = system.env | {"PUNCTUAL_URL": system.address, "PUNCTUAL_KEY": KEY}
    argv = [sys.executable, "-m", __name__, release, "disabled" if disables else "enabled"]
    with subprocess.Popen(argv, env=env) as process:
        try:
            yield
        finally:
            process.terminate()


def main(release, state):
    app = Celery("shop", broker=os.environ["BROKER_URL"])
    yearly = crontab(minute=0, hour=9, day_of_month=25, month_of_year=6)
    app.conf.update(
        timezone="Europe/Berlin",
        task_default_queue="shop",
        result_expires=None,
        punctual_owner=f"shop-{release}",
        beat_scheduler="redbeat.RedBeatScheduler",
        redbeat_redis_url=os.environ["REDIS_URL"],
        redbeat_key_prefix=f"shop-{release}:",
        beat_schedule={f"entry-static-{release}": {"task": "shop.report", "schedule": yearly}},
    )
    RedBeatSchedulerEntry(f"entry-tuned-{release}", "shop.sync", yearly, args=["acme"], app=app).save()
    RedBeatSchedulerEntry(f"entry-disabled-{release}", "shop.clean", yearly, enabled=state == "enabled", app=app).save()
    app.start(["beat", "-S", "punctual.celery:Scheduler"])


if __name__ == "__main__":
    main(*sys.argv[1:])
