"""The four folded lines of the task form, which state its settings in words."""

from contextlib import suppress
from datetime import datetime
from typing import Any

from sqlalchemy.orm import Session

from app import errors, schemas
from app.messages import DEFAULT_QUEUE
from app.models import Task
from app.notifications import contacts
from app.tasks.fields import columns
from punctual.errors import flat
from web.ui.fields import calls, forms, wording

LINES_BY_FIELD = {
    **dict.fromkeys(("retry", "timeout", "pause_after_failures"), "failure"),
    **dict.fromkeys(("overlap", "catchup", "expires"), "overlap"),
    **dict.fromkeys(("name", "labels", "target", "args", "kwargs", "timezone")),
    **dict.fromkeys(("notify", "notify_runs"), "notify"),
}
"""The line of each field of the API, or None if the field is outside of the folds. All others belong to "More"."""


def of_form(session: Session, form: forms.TaskForm, now: datetime, *, names_queue: bool) -> dict[str, wording.Setting]:
    """Return the lines, even while call and schedule are incomplete. A line with an invalid field shows its error."""
    settings, problems = form.read(*form.setting_parts())
    fields = settings | _placeholder_call(form) | {"target": calls.TARGETS.get(form.card, form.text("target"))}
    with suppress(errors.Invalid):
        fields |= form.call()
    if not names_queue:  # its field is outside of the folds
        fields["queue"] = DEFAULT_QUEUE
    loaded, invalid = _load_valid(fields, _placeholder_call(form))
    problems |= invalid
    values = columns.from_fields(loaded, now)
    draft = Task(**values | columns.target_options(session, values), run_count=form.task.run_count if form.task else 0)
    lines = wording.settings(draft, contacts.defaults(session), names_queue=names_queue)
    for path, sentence in flat(problems):
        if key := LINES_BY_FIELD.get(path[0], "more"):
            lines[key] = lines[key]._replace(
                text=f"{form.label_of_error(path)}: {form.reword(sentence)}", is_warning=True
            )
    return lines


def _load_valid(fields: dict[str, Any], fallback: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the valid fields, and the errors of the others. The schema compares fields only once each is valid."""
    try:
        return schemas.load(schemas.TaskSchema(), fallback | fields), {}
    except errors.Invalid as exc:
        rest = {name: value for name, value in fields.items() if name not in exc.errors}
        if len(rest) == len(fields):
            raise
        loaded, problems = _load_valid(rest, fallback)
        return loaded, {**exc.errors, **problems}


def _placeholder_call(form: forms.TaskForm) -> dict[str, Any]:
    """Return a valid target and schedule of the chosen kinds."""
    schedules = {"after": {"type": "after", "task": "any"}, "manual": {"type": "manual"}}
    return {
        "target": calls.TARGETS.get(form.card, "function"),
        "schedule": schedules.get(form.text("kind"), {"type": "now"}),
    }
