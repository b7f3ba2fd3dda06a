"""The page with all settings, from the docstrings of their fields."""

import ast
from itertools import pairwise

from app import settings
from app.settings import variables
from app.settings.fields import MAX_DEFAULT_LOOPS
from manual import markdown

SOURCE = "app/settings/fields.py"

INTRODUCTION = """
# Settings

Configure Punctual with environment variables. For `punctual server`, [store them](guides/install.md#change-settings)
instead:

```sh
punctual config set PUNCTUAL_SHELL=on PUNCTUAL_TASK_MODULES=reports,cleanup
```

- Separate list items with commas. Enable a boolean setting with `on`, `true` or `1`.
- To read a value from a file, add `_FILE` to the name and give the path: `PUNCTUAL_SESSION_KEY_FILE=/run/secrets/key`.
- Give all processes the same values, except addresses, ports and secrets.
- If a value is invalid or a `PUNCTUAL_` variable is unknown, the process exits at startup and names the variable.

`PUNCTUAL_URL` and `PUNCTUAL_KEY` configure the [CLI](guides/cli.md), not the server.

If another app shares the environment, use `PUNCTUAL_DATABASE_URL`, `PUNCTUAL_DATABASE_READ_URL`, `PUNCTUAL_REDIS_URL`
and `PUNCTUAL_SESSION_KEY`. They override the names without the prefix and `SECRET_KEY`, which then
[belong to your project](guides/install.md#environment-variables-of-your-project). Punctual ignores Celery's
variables, such as `CELERY_BROKER_URL`, and leaves them to your targets.
"""

FOOTNOTE = "¹ `punctual server` and `script/server` start their own PostgreSQL and Redis, and create these secrets."

SECTIONS = {
    "DATABASE_URL": "Servers and access",
    "PUNCTUAL_BUCKETS": "Tasks",
    "PUNCTUAL_CHANNEL_NAME": "Notifications",
    "PUNCTUAL_HEALTH_PATH": "Processes",
    "PUNCTUAL_ARCHIVE_PATH": "History, traces and logs",
}
"""The heading of each section, by its first setting."""

DEFAULTS = {
    "SECRET_KEY": "required by web processes ¹",
    "PUNCTUAL_ADMIN_KEY": "required by web processes ¹",
    "PUNCTUAL_ASYNC_PROCESSES": f"one per CPU, at most {MAX_DEFAULT_LOOPS}",
    "PUNCTUAL_WORKER_MAX_PROCESSES": "as memory permits",
    "PUNCTUAL_EXPIRE_HISTORY": "on",
}
"""The defaults that are decided at run time."""


def page():
    texts = docstrings((markdown.ROOT / SOURCE).read_text("utf-8"))
    sections = {}
    for name, field in settings.Settings.model_fields.items():
        if name in SECTIONS:
            rows = sections[SECTIONS[name]] = []
        text = markdown.described(texts.get(name), f"The setting {name}", f"Give it a docstring in {SOURCE}")
        shown = settings.PREFERRED_NAMES[name] if name in variables.SESSION_KEYS else name
        rows.append([f"`{shown}`", DEFAULTS.get(name) or _default(field), text.replace("](docs/", "](")])
    parts = []
    for heading, rows in sections.items():
        parts += [f"## {heading}", markdown.table(["name", "default", "meaning"], rows)]
    return markdown.page(SOURCE, INTRODUCTION, *parts, FOOTNOTE)


def docstrings(source):
    """Return the text below each field of the module's class."""
    [model] = [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)]
    return {
        field.target.id: following.value.value
        for field, following in pairwise(model.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    }


def _default(field):
    if field.is_required():
        return "required ¹"
    value = field.default
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(value, int | float):
        return f"{value:g}"
    if isinstance(value, tuple):
        value = ", ".join(value)
    return f"`{value}`" if value else ""
