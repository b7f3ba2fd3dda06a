"""Lists, reads and saves tasks with a client that OpenAPI Generator's `python` has generated from a release."""

import os

import generated as api

client = api.ApiClient(api.Configuration(host=os.environ["PUNCTUAL_URL"], access_token=os.environ["PUNCTUAL_KEY"]))
tasks = api.TasksApi(client)

for listed in tasks.tasks_index(label=["client:other"]).items:
    task = tasks.tasks_show(listed.id)
    fields = client.sanitize_for_serialization(task)
    saved = tasks.tasks_put_named(task.name, api.Task.from_dict(fields | {"description": "put"}))
    change = {
        "schedule": fields["schedule"],
        "notify": fields["notify"],
        "description": f"{saved.description}, changed",
    }
    tasks.tasks_change(task.id, api.TaskChange.from_dict(change))

assert api.RunsApi(client).runs_index().items
assert api.IncidentsApi(client).incidents_index().items
assert api.TargetsApi(client).targets_index().items
