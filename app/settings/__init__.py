"""All settings of Punctual, from environment variables.

Each setting can also be given as `NAME_FILE`, the path of a file that contains its value. An invalid value or an
unknown name that begins with `PUNCTUAL_` ends the process at start with one line, see `load`.
"""

from app.settings.fields import MAX_BUCKETS, MAX_DEFAULT_LOOPS, MAX_SHARDS
from app.settings.formats import (
    ANY_QUEUE,
    APP_DEFAULT_QUEUE,
    BROKER_SCHEMES,
    CHANNEL_PATTERN,
    DATABASE_SCHEMES,
    EMAIL_PATTERN,
    EXTERNAL_TARGET_PATTERN,
    FAIL_POINT_PATTERN,
    ORIGIN_PATTERN,
    PROXY_PATTERN,
    PUBLIC_URL_PATTERN,
    QUEUE_PREFIX_PATTERN,
    SMTP_PORTS,
    TASK_SECRET_LENGTH,
    TASK_SECRET_PATTERN,
    WEBHOOK_KEY_LENGTH,
    MailServer,
    app_queue,
    mail_server,
)
from app.settings.hints import command_hint, config_hint
from app.settings.model import SECRET_LENGTH, Settings, load
from app.settings.variables import (
    CHANNEL_PREFIX,
    CLIENT_VARIABLES,
    PREFERRED_NAMES,
    TASK_SECRET_PREFIX,
    URLS_ADVICE,
    read_setting,
    split_urls,
    without_task_secrets,
)

__all__ = [
    "ANY_QUEUE",
    "APP_DEFAULT_QUEUE",
    "BROKER_SCHEMES",
    "CHANNEL_PATTERN",
    "CHANNEL_PREFIX",
    "CLIENT_VARIABLES",
    "DATABASE_SCHEMES",
    "EMAIL_PATTERN",
    "EXTERNAL_TARGET_PATTERN",
    "FAIL_POINT_PATTERN",
    "MAX_BUCKETS",
    "MAX_DEFAULT_LOOPS",
    "MAX_SHARDS",
    "ORIGIN_PATTERN",
    "PREFERRED_NAMES",
    "PROXY_PATTERN",
    "PUBLIC_URL_PATTERN",
    "QUEUE_PREFIX_PATTERN",
    "SECRET_LENGTH",
    "SMTP_PORTS",
    "TASK_SECRET_LENGTH",
    "TASK_SECRET_PATTERN",
    "TASK_SECRET_PREFIX",
    "URLS_ADVICE",
    "WEBHOOK_KEY_LENGTH",
    "MailServer",
    "Settings",
    "app_queue",
    "command_hint",
    "config_hint",
    "load",
    "mail_server",
    "read_setting",
    "split_urls",
    "without_task_secrets",
]
