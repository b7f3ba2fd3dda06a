"""The fields under "Notify", and the value of `notify` that they stand for."""

from collections.abc import Mapping
from typing import Any

from app import errors
from web.ui.fields.inputs import INCIDENT_KINDS, TaskInputs
from web.ui.form_values import number_text, parse_number


def read(form: TaskInputs) -> dict[str, Any] | None:
    """Return the notification settings, or None for the default contacts."""
    webhook, email = form.text("notify_webhook"), form.text("notify_email").replace(",", "\n").split()
    channels = sorted(form.notify_channels.data or ())
    runs, slow_after = form.text("notify_runs") or "none", parse_number(form.text("notify_slow_after"), None)
    kinds = [kind for kind in INCIDENT_KINDS if kind in (form.notify_on.data or ())]
    after_failures = parse_number(form.text("notify_after_failures"), 1)
    remind_after = parse_number(form.text("notify_remind_after"), None)
    options = {
        "after_failures": after_failures,
        "remind_after": remind_after,
        "runs": runs,
        "slow_after": slow_after,
    }
    if form.text("notify") == "nobody":
        if webhook or email or channels:
            raise errors.Invalid(errors={"notify": ["To notify nobody, also remove the contacts below."]})
        if runs != "none":
            raise errors.Invalid(errors={"notify_runs": ["To notify nobody, choose “Never”."]})
        return {"on": [], **options}
    has_options = (after_failures, remind_after, runs, slow_after) != (1, None, "none", None)
    has_all_kinds = set(kinds) == set(INCIDENT_KINDS) or (not form.notify.raw_data and not kinds)
    if has_all_kinds and not (webhook or email or channels or has_options):
        return None
    contacts = {"webhook": webhook or None, "email": email, "channels": channels}
    return {"on": kinds, **contacts, **options}


def texts_of(notify: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the values of the notification fields."""
    if notify is None:
        return {"notify": "default", "notify_on": list(INCIDENT_KINDS)}
    options = {
        "notify_slow_after": number_text(notify.get("slow_after")),
        "notify_after_failures": number_text(notify.get("after_failures", 1)),
        "notify_remind_after": number_text(notify.get("remind_after")),
    }
    if not any(notify.get(name) for name in ("on", "channels", "webhook", "email", "runs")):
        return {"notify": "nobody", "notify_on": list(INCIDENT_KINDS), **options}
    return {
        **options,
        "notify_runs": notify.get("runs", "none"),
        "notify": "default",
        "notify_on": notify["on"],
        "notify_channels": notify.get("channels", []),
        "notify_webhook": notify["webhook"] or "",
        "notify_email": "\n".join(notify["email"]),
    }
