"""`state: paused` in a task file disables its task. An operator's pause is a separate fact."""

from punctual.client import Client
from punctual.converters.drafts import Draft


def find_disabled(api: Client, owner: str | None = None) -> set[str]:
    """Return the names of the tasks that `apply` has disabled."""
    paused = api.items("/tasks", {"state": "paused", "label": owner and f"owner:{owner}"})
    return {task["name"] for task in paused if task["disabled_reason"] == "apply"}


def translate(api: Client, drafts: list[Draft], owner: str) -> None:
    """Ask the server to disable the paused entries, and to enable the tasks whose entries are no longer paused."""
    disabled = find_disabled(api, owner)
    for draft in drafts:
        # an entry with an end, or from a complete export, describes the pause of a new task
        if draft.fields.get("state") == "paused" and not draft.fields.keys() & {"resumes_at", "origin"}:
            del draft.fields["state"]
            draft.fields["disabled"] = True
        elif draft.fields["name"] in disabled:
            draft.fields.setdefault("disabled", False)
