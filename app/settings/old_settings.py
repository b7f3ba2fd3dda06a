"""Settings of earlier releases, see docs/reference/deprecated.md."""

from collections.abc import Iterator, Mapping

OLD_NAMES = {
    "SECRET_KEY_FALLBACK": "SECRET_KEY_SECOND",
    "PUNCTUAL_ADMIN_KEY_FALLBACK": "PUNCTUAL_ADMIN_KEY_SECOND",
    "PUNCTUAL_PUBLIC_URL": "PUNCTUAL_PAGE_URL",
    "PUNCTUAL_RATE_LIMIT_PER_KEY": "PUNCTUAL_RATE_PER_KEY",
    "PUNCTUAL_RATE_LIMIT_PER_ADDRESS": "PUNCTUAL_RATE_PER_ADDRESS",
    "PUNCTUAL_RATE_LIMIT_FAILED_AUTH": "PUNCTUAL_RATE_WRONG_KEYS",
    "PUNCTUAL_AUTOSCALE_COOLDOWN": "PUNCTUAL_AUTOSCALE_QUIET",
    "PUNCTUAL_SHUTDOWN_GRACE": "PUNCTUAL_STOP_GRACE",
    "PUNCTUAL_RETENTION_DAYS": "PUNCTUAL_KEEP_RUNS_DAYS",
}
"""The old name of a setting, which is read if the present one is not set."""

REMOVED = (
    "PUNCTUAL_KEEP_RUNS_PER_TASK",
    "PUNCTUAL_PACKS",
    "PUNCTUAL_AUTOSCALE_CPU",
    "PUNCTUAL_AUTOSCALE_MEMORY",
    "PUNCTUAL_PRELOAD_LEAD",
)

SESSION_KEY_NAME = "PUNCTUAL_SECRET_KEY"
"""An old name of PUNCTUAL_SESSION_KEY. It is also the variable of a task secret named KEY."""

ACCEPTED = frozenset({*OLD_NAMES.values(), *REMOVED, SESSION_KEY_NAME})


def name_in_use(name: str, environ: Mapping[str, str]) -> str:
    """Return the name under which a setting is given."""
    old_name = OLD_NAMES.get(name, name)
    return old_name if _is_set(old_name, environ) and not _is_set(name, environ) else name


def warnings(environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for settings that no longer have their former effect."""
    ignored = [name for name in REMOVED if _is_set(name, environ)]
    ignored += [old for new, old in OLD_NAMES.items() if _is_set(old, environ) and _is_set(new, environ)]
    if ignored:
        yield f"ignoring {', '.join(ignored)}: see Settings in docs/upgrading.md"
    if _is_set("PUNCTUAL_WEBHOOK_SECRET", environ) and not _is_set("PUNCTUAL_NOTIFY_SECRET", environ):
        yield "notifications are unsigned: PUNCTUAL_WEBHOOK_SECRET signs only http.request. Set PUNCTUAL_NOTIFY_SECRET"


def _is_set(name: str, environ: Mapping[str, str]) -> bool:
    return bool(environ.get(name) or environ.get(f"{name}_FILE"))
