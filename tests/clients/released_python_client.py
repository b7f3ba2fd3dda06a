"""Lists, reads and saves tasks with a client that openapi-python-client has generated from a release."""

import os

from generated import AuthenticatedClient, models
from generated.api.incidents import incidents_index
from generated.api.runs import runs_index
from generated.api.targets import targets_index
from generated.api.tasks import tasks_change, tasks_index, tasks_put_named, tasks_show

client = AuthenticatedClient(os.environ["PUNCTUAL_URL"], token=os.environ["PUNCTUAL_KEY"])

for listed in tasks_index.sync(client=client, label=["client:other"]).items:
    task = tasks_show.sync(listed.id, client=client)
    fields = task.to_dict()
    saved = tasks_put_named.sync(task.name, client=client, body=models.Task.from_dict(fields | {"description": "put"}))
    change = {
        "schedule": fields["schedule"],
        "notify": fields["notify"],
        "description": f"{saved.description}, changed",
    }
    tasks_change.sync(task.id, client=client, body=models.TaskChange.from_dict(change))

for index in (runs_index, incidents_index, targets_index):
    assert index.sync(client=client).items
