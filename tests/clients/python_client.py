"""Manages tasks with a client from openapi-python-client, and prints what it has read."""

import json
import os

from generated import AuthenticatedClient, models
from generated.api.runs import runs_show
from generated.api.tasks import tasks_change, tasks_create, tasks_delete, tasks_index, tasks_run

client = AuthenticatedClient(os.environ["PUNCTUAL_URL"], token=os.environ["PUNCTUAL_KEY"])
labels = models.TaskLabels.from_dict({"client": "generated"})

in_an_hour = models.OnceSchedule(type_=models.OnceScheduleType.ONCE, in_=3600)
body = models.Task(target="debug.echo", args=[42], labels=labels, schedule=in_an_hour)
once = tasks_create.sync(client=client, body=body)

daily = models.CronSchedule(type_=models.CronScheduleType.CRON, expression="0 7 * * *", timezone="Europe/Paris")
retry = models.Retry(max_attempts=5, max_lost=1)
body = models.Task(target="debug.echo", labels=labels, schedule=daily, retry=retry, max_runs=9, priority=7)
cron = tasks_create.sync(client=client, body=body)

tasks_index.sync(client=client)
page = tasks_index.sync(client=client, label=["client:generated"])

tasks_change.sync(cron.id, client=client, body=models.TaskChange(retry=models.Retry(backoff=60)))
later = models.CronSchedule(type_=models.CronScheduleType.CRON, expression="0 8 * * *")
tasks_change.sync(cron.id, client=client, body=models.TaskChange(schedule=later))

started = tasks_run.sync(once.id, client=client)
run = runs_show.sync(started.id, client=client, wait=30)
tasks_delete.sync_detailed(once.id, client=client)

print(json.dumps({"listed": [task.schedule.type_ for task in page.items], "state": run.state, "result": run.result}))
