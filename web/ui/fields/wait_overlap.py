"""The overlap policy that the form chooses for a new wait, as `tasks create --wait-for` does."""

from functools import partial
from typing import Any

from sqlalchemy.orm import Session

from app import errors, shards
from app.enums import Overlap
from app.pipelines import awaited, times
from punctual import schedule_types
from web.access import auth
from web.ui.fields import forms


def choose(session: Session, form: forms.TaskForm) -> None:
    """Set the overlap field if the form's script has chosen the schedule. A submit may come before the preview."""
    if form.task or not form.chooses_overlap.data:
        return
    form.overlap.data = Overlap.SKIP
    if form.card != "wait" or not schedule_types.of({"type": form.text("kind")}).has_upstream:
        return
    try:
        keys = awaited.keys_of(form.call()["kwargs"])
    except errors.Invalid:  # the form shows this error at its field
        return
    found = awaited.find(partial(shards.ask_each, session), keys)
    if keys and all(_chain_recurs(found, found.by_key.get(key)) for key in keys):
        form.overlap.data = Overlap.ALLOW


def _chain_recurs(found: awaited.Tasks, task: Any | None) -> bool:
    """Return whether the first task of a chain has recurring slots. It is false if the key cannot read the chain."""
    scope = awaited.Scope.of_actor(auth.actor())
    if task is None or not all(map(scope.includes, found.chain_of(task))):
        return False
    return times.recurs(found.first_of(task))
