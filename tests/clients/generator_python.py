"""Manages tasks with a client from OpenAPI Generator's `python`, and prints what it has read."""

import json
import os

import generated as api

client = api.ApiClient(api.Configuration(host=os.environ["PUNCTUAL_URL"], access_token=os.environ["PUNCTUAL_KEY"]))
tasks = api.TasksApi(client)
labels = {"client": "generated"}

in_an_hour = api.Schedule(api.OnceSchedule(type="once", var_in=3600))
notify = api.Notify(on=["failed"])
once = tasks.tasks_create(api.Task(target="debug.echo", args=[42], labels=labels, schedule=in_an_hour, notify=notify))

daily = api.Schedule(api.CronSchedule(type="cron", expression="0 7 * * *", timezone="Europe/Paris"))
retry = api.Retry(max_attempts=5, max_lost=1)
body = api.Task(name="daily", target="debug.echo", labels=labels, schedule=daily, retry=retry, max_runs=9, priority=7)
cron = tasks.tasks_create(body)

tasks.tasks_index()
page = tasks.tasks_index(label=["client:generated"])

tasks.tasks_change(cron.id, api.TaskChange(retry=api.Retry(backoff=60)))
later = api.Schedule(api.CronSchedule(type="cron", expression="0 8 * * *"))
tasks.tasks_change(cron.id, api.TaskChange(schedule=later))

started = tasks.tasks_run(once.id)
run = api.RunsApi(client).runs_show(started.id, wait=30)
tasks.tasks_delete(once.id)

listed = [task.schedule.type for task in page.items]
print(json.dumps({"listed": listed, "state": run.state, "result": run.result}))
