"""Schemas of the objects inside a task: `catchup`, `retry` and `notify`."""

from datetime import timedelta
from typing import Any

import marshmallow as ma
from marshmallow import validate

from app import settings
from app.enums import Catchup, IncidentKind, ReportedRuns
from app.outgoing import safe_http
from app.schemas import meanings
from app.schemas.fields import (
    Boolean,
    Choice,
    Integer,
    Seconds,
    ShortList,
    Text,
)
from app.schemas.schema import Fields, RowSchema

MAX_ADDRESSES = 10
MAX_ATTEMPTS = 100
DAY = 86_400
YEAR = 366 * DAY
WEBHOOK = r"https?://(?![^/?#]*@)[!-~]+"
WEBHOOK_RULE = "Must be an address that begins with http:// or https://, without spaces and without a password."
NOTIFY_DURATIONS = ("remind_after", "slow_after")
ADDRESS = rf"(?!.*=\?){settings.EMAIL_PATTERN.pattern}"  # text after "=?" would be decoded to another address


class CatchupSchema(RowSchema):
    """What happens to slots that were missed."""

    policy = Choice(
        Catchup,
        metadata={
            "description": "Which runs still start if an outage has delayed them by more than 10 s. The default is"
            " `latest`, but `all` for the schedule `after` with `overlap: skip`.",
            meanings.KEY: meanings.CATCHUP,
        },
    )
    window = Seconds(
        0,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Missed runs that are older than this are skipped. null means one day, and no limit for a "
            "one-time task."
        },
    )


class RetrySchema(RowSchema):
    """How failed attempts are retried."""

    max_attempts = Integer(
        1, MAX_ATTEMPTS, load_default=1, metadata={"description": "Attempts after any error, including the first."}
    )
    celery_retries = Boolean(
        metadata={
            "description": "Whether `self.retry` and `autoretry_for` repeat a run. True if a new task of your"
            " workers states no `max_attempts`. Several attempts or `max_lost` 0 make it false."
        }
    )
    max_lost = Integer(
        0,
        100,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Attempts that may be lost in a crash without counting toward `max_attempts`. null means"
            " 2, but 0 for your own targets with `batchable=False` and for apps that are not connected."
            " Synced entries and deferred calls get 0, unless their Celery task has `acks_late`."
        },
    )
    backoff = Seconds(
        0,
        DAY,
        load_default=timedelta(seconds=5),
        metadata={
            "description": "The wait after the first failed attempt. It doubles after each further attempt "
            "(exponential backoff)."
        },
    )
    backoff_max = Seconds(
        0, DAY, load_default=timedelta(seconds=600), metadata={"description": "The longest wait between two attempts."}
    )
    jitter = Boolean(
        load_default=True,
        metadata={
            "description": "Wait a random time between 0 and the backoff, so that runs that failed together are not"
            " retried together."
        },
    )

    @ma.post_load(pass_original=True)
    def _prefer_stated_attempts(self, data: Fields, sent: Fields, **_: Any) -> Fields:
        return {"celery_retries": False} | data if "max_attempts" in sent else data


class NotifySchema(RowSchema):
    """Which incidents of a task are notified, and to whom.

    Without a channel, webhook or address, the default contacts are notified. An empty `on` disables notifications about
    incidents.
    """

    on = ShortList(
        Choice(IncidentKind),
        load_default=lambda: [str(kind) for kind in IncidentKind],
        validate=validate.Length(max=len(IncidentKind)),
        error_messages={"invalid": "Must be an array."},
        metadata={
            "description": "The kinds of incidents to notify about. An empty array turns these notifications off.",
            "default": [str(kind) for kind in IncidentKind],
            "uniqueItems": True,
        },
    )
    webhook = Text(
        0,
        2000,
        pattern=WEBHOOK,
        allow_none=True,
        load_default=None,
        error_messages={"pattern": WEBHOOK_RULE},
        metadata={"description": "A public URL that receives each notification as JSON."},
    )
    email = ShortList(
        Text(pattern=ADDRESS, error_messages={"pattern": "Must be an address such as ops@example.com."}),
        load_default=list,
        validate=validate.Length(max=MAX_ADDRESSES),
        error_messages={"invalid": "Must be an array."},
        metadata={
            "description": "Up to ten addresses that receive each notification by mail.",
            "default": [],
            "uniqueItems": True,
        },
    )
    channels = ShortList(
        Text(
            pattern=settings.CHANNEL_PATTERN.pattern,
            error_messages={"pattern": "Must be a channel's name in lower-case letters, digits and _, not its URL."},
        ),
        load_default=list,
        validate=validate.Length(max=MAX_ADDRESSES),
        error_messages={"invalid": "Must be an array."},
        metadata={
            "description": "Up to ten names of channels, as `GET /notifications` lists them.",
            "default": [],
            "uniqueItems": True,
        },
    )
    after_failures = Integer(
        1,
        1000,
        load_default=1,
        metadata={
            "description": "Notify of failures only when this many runs in a row have failed. The incident still "
            "opens at the first failure, and other kinds of incidents are notified immediately."
        },
    )
    remind_after = Seconds(
        0,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Seconds after which all contacts are notified again if a problem persists. 0 means never."
            " null means a day for mail and chat, and never for webhooks and paging services."
        },
    )
    runs = Choice(
        ReportedRuns,
        load_default=ReportedRuns.NONE.value,
        metadata={
            "description": "Send a message with the output when a run ends: never, if the run has failed, if it has"
            " printed or logged something, or always. Paging services and the default webhook get none."
        },
    )
    slow_after = Seconds(
        1,
        YEAR,
        allow_none=True,
        load_default=None,
        metadata={
            "description": "Open a `late` incident if a run has not ended this long after its start. The run continues."
        },
    )

    @ma.pre_load
    def _empty_lists(self, notify: Any, **_: Any) -> Any:
        """Let null remove these contacts, as it removes the webhook."""
        if not isinstance(notify, dict):
            return notify
        return notify | {name: [] for name in ("email", "channels") if notify.get(name, ()) is None}

    @ma.pre_dump
    def _add_defaults(self, notify: Fields, **_: Any) -> Fields:
        filled = {"runs": ReportedRuns.NONE.value, **notify}  # see `columns.UNSTORED_DEFAULTS`
        for name in NOTIFY_DURATIONS:
            seconds = notify.get(name)
            filled[name] = None if seconds is None else timedelta(seconds=seconds)
        return filled

    @ma.validates("on", "email", "channels")
    def _check_duplicates(self, value: list[str], **_: Any) -> None:
        if len({*value}) < len(value):
            raise ma.ValidationError("Must not contain duplicates.")

    @ma.validates("webhook")
    def _check_webhook(self, value: str | None, **_: Any) -> None:
        """Refuse an address that `app.outgoing.safe_http` would refuse at each delivery."""
        if value is None:
            return
        try:
            host = safe_http.parse(value).host
        except safe_http.UrlRefused as exc:
            raise ma.ValidationError("Must have a host, and any port must be from 1 to 65535.") from exc
        if settings.load().PUNCTUAL_HTTP_ALLOW_PRIVATE:
            return
        try:
            safe_http.check_host(host)
        except safe_http.AddressRefused as exc:
            raise ma.ValidationError(
                f"Must lead to a public address, which {host} is not. {safe_http.PRIVATE_ADVICE}"
            ) from exc

    @ma.validates("email")
    def _check_mails(self, value: list[str], **_: Any) -> None:
        # web processes do not know PUNCTUAL_SMTP_URL, because it contains a password
        if value and not settings.load().PUNCTUAL_MAIL_FROM:
            # two commands, because the second one asks for the URL, which keeps its password out of the shell's history
            hint = settings.config_hint("PUNCTUAL_MAIL_FROM=ADDRESS", "PUNCTUAL_SMTP_URL")
            raise ma.ValidationError(
                f"Mails are not configured. Set PUNCTUAL_MAIL_FROM and PUNCTUAL_SMTP_URL first. {hint}"
            )
