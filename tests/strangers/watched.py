"""A connected app with Sentry and OpenTelemetry. MONITORS_ORDER says whether they start before or after Punctual."""

import os

import monitors
from celery import Celery, schedules

import punctual.celery

ORDER = os.environ["MONITORS_ORDER"]

if ORDER == "before":
    monitors.start_sentry()
    monitors.start_opentelemetry()

app = Celery(ORDER, broker=os.environ["BROKER_URL"])
app.conf.update(task_default_queue=f"watched-{ORDER}", control_exchange="watched", punctual_owner=ORDER)
app.conf.beat_scheduler = "celery.beat:Scheduler"
punctual.celery.connect(app)

if ORDER == "after":
    monitors.start_punctual()
    monitors.start_opentelemetry()
    monitors.start_sentry()


@app.task(name=f"watched.{ORDER}.threads")
def threads():
    return monitors.in_threads(monitors.run_id)


@app.task(name=f"watched.{ORDER}.fail")
def fail(text):
    raise ValueError(text)


class Conditional(schedules.schedule):
    def is_due(self, _last_run_at):
        return schedules.schedstate(False, 60)


SCHEDULES = {
    "interval": 3600,
    "crontab": schedules.crontab(0, 3, day_of_month=29, month_of_year=2),
    "rule": schedules.crontab(0, 3, day_of_week="1-5", day_of_month="1-20", month_of_year=2),
    "conditional": Conditional(3600),
}
app.conf.beat_schedule = {
    f"{ORDER}-{name}": {"task": threads.name, "schedule": each} for name, each in SCHEDULES.items()
}
