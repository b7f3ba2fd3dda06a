"""The web pages. Each module adds its views to one blueprint and calls the same use cases as the REST API."""

from web.ui import (
    access,
    calendars,
    cluster,
    forecast,
    incidents,
    limits,
    notifications,
    overview,
    runs,
    sign_in,
    single_sign_on,
    task_actions,
    task_editor,
    task_list,
    tasks,
)
from web.ui.rendering import PART, register

__all__ = [
    "PART",
    "access",
    "calendars",
    "cluster",
    "forecast",
    "incidents",
    "limits",
    "notifications",
    "overview",
    "register",
    "runs",
    "sign_in",
    "single_sign_on",
    "task_actions",
    "task_editor",
    "task_list",
    "tasks",
]
