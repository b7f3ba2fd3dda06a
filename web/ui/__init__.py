"""The web pages. Each module adds its views to one blueprint and calls the same use cases as the REST API."""

from web.ui import calendar_pages, incidents, manual, overview, runs, sign_in, single_sign_on
from web.ui.rendering import PART, register
from web.ui.system import access, cluster, forecast, limits, notifications
from web.ui.tasks import changes, feeds, maintenance, skips, task_actions, task_editor, task_list, task_page

__all__ = [
    "PART",
    "access",
    "calendar_pages",
    "changes",
    "cluster",
    "feeds",
    "forecast",
    "incidents",
    "limits",
    "maintenance",
    "manual",
    "notifications",
    "overview",
    "register",
    "runs",
    "sign_in",
    "single_sign_on",
    "skips",
    "task_actions",
    "task_editor",
    "task_list",
    "task_page",
]
