"""The page with all deprecated names, from the tables that keep them working."""

from app import settings
from app.settings import old_settings, session_keys
from app.telemetry import old_metrics
from bench import catalog
from manual import markdown
from punctual import _old_modules
from web.schemas import old_fields

INTRODUCTION = """
# Deprecated names

After an [upgrade](../upgrading.md), deprecated names keep working alongside their replacements, unless a table says
otherwise.
"""

SETTINGS = "If you set both names, Punctual ignores the old one and logs a warning."

REMOVED_SETTINGS = {
    "PUNCTUAL_KEEP_RUNS_PER_TASK": "runs expire by age",
    "PUNCTUAL_PACKS": "declare `batchable=False`",
    "PUNCTUAL_AUTOSCALE_CPU": "set `PUNCTUAL_WORKER_MAX_PROCESSES`",
    "PUNCTUAL_AUTOSCALE_MEMORY": "set `PUNCTUAL_WORKER_MAX_PROCESSES`",
    "PUNCTUAL_PRELOAD_LEAD": "bursts are sent at their scheduled time",
}
"""The reason or the replacement for each name in `old_settings.REMOVED`."""

METRICS = """
Punctual exports an old label value as a second series, so a sum over all values of `move` or `chore` counts it twice.
The `forget_…` chores are part of `retention`.
"""

FIELDS = """
Responses have both fields, and the OpenAPI document marks the old one as `deprecated`. Notifications also have both
`count` and `occurrences`. In the forecast, `mends.jitter` and `mends.minutes` are always null.
"""

OTHER_NAMES = [
    ["`workers.verdicts.TryAgain`, `GiveUp`", "`punctual.RetryLater`, `PermanentFailure`"],
    ["`workers.cancelling.Cancelled`", "`workers.cancellation.Cancelled`"],
    ['`global_keyprefix: "punctual:broker:"` in other apps', "no prefix"],
    ["`packable=False`", "`batchable=False`"],
    ["`RUN_ID` in `shell.run`", "`PUNCTUAL_RUN`"],
    ["`python:web.server`, `workers/flowerconfig.py`", "`python:web.gunicorn_config`, `workers/flower_config.py`"],
    [
        "`python -m cli`, `deploy.embedded`, `deploy.server`",
        "`punctual.cli`, `deploy.embedded_stores`, `deploy.local_server`",
    ],
    ["`punctual incidents --over`", "`--closed`"],
    ["the `/week` page", "`/forecast`"],
]
"""The old and the new names that no table in the code holds."""

MODULES = "These modules are [internal](../upgrading.md#public-python-names), and may change."

BENCHMARKS = "The `…-unpacked`, `capacity-…` and `day` benchmarks were removed."


def page():
    sections = [
        ("Settings", SETTINGS, _table(_settings())),
        ("Metrics", METRICS, _table(_metrics())),
        ("Fields of API responses", FIELDS, markdown.table(["schema", "old", "new"], _fields())),
        ("Imports and commands", _table(OTHER_NAMES)),
        ("Moved modules", MODULES, _table(_renamed(_old_modules.NEW_NAMES))),
        ("Benchmarks", BENCHMARKS, _table(_renamed(catalog.OLD_NAMES))),
    ]
    parts = []
    for heading, *content in sections:
        parts += [f"## {heading}", *content]
    return markdown.page("tests/manual/deprecated.py and its imports", INTRODUCTION, *parts)


def _table(rows):
    return markdown.table(["old", "new"], rows)


def _renamed(new_names):
    return [[f"`{old}`", f"`{new}`"] for old, new in new_names.items()]


def _settings():
    preferred = settings.PREFERRED_NAMES
    yield from _renamed({name: preferred[name] for name in session_keys.SETTINGS})
    yield [
        f"`{old_settings.SESSION_KEY_NAME}`, unless it holds a task secret named `KEY`",
        f"`{preferred['SECRET_KEY']}`",
    ]
    yield from _renamed({old: preferred.get(new, new) for new, old in old_settings.OLD_NAMES.items()})
    for name in old_settings.REMOVED:
        advice = markdown.described(REMOVED_SETTINGS.get(name), f"The setting {name}", "Add it to REMOVED_SETTINGS")
        yield [f"`{name}`", f"ignored with a warning: {advice}"]


def _metrics():
    yield from _renamed({old: new for new, old in old_metrics.OLD_NAMES.items()})
    for (metric, new), old in old_metrics.OLD_LABELS.items():
        yield [f"the `{old}` label of `{metric}`", f"`{new}`"]
    for (label, new), old in old_metrics.OLD_VALUES.items():
        yield [f'`{label}="{old}"`', f'`{label}="{new}"`']


def _fields():
    for schema, names in old_fields.OLD_NAMES.items():
        for old, new in names.items():
            note = ", in another format" if old in old_fields.CONVERSIONS else ""
            yield [f"`{schema}`", f"`{old}`", f"`{new}`{note}"]
