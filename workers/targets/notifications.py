"""`punctual.channel`, `punctual.webhook` and `punctual.email`: notify people of incidents."""

from typing import Any

from app import errors, messages
from app.broker.celery_app import celery_app
from app.notifications.transports import channel as notification_channel
from app.notifications.transports import mail
from app.notifications.transports import webhook as notification_webhook
from punctual import PermanentFailure, RetryLater
from workers.attempt import run_context
from workers.attempt.task_class import TargetTask


class Notification(TargetTask):
    """A target that only works in a recorded run. Otherwise anybody who can send messages could notify people."""

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if not (self.request.called_directly or run_context.current()):
            raise PermanentFailure(f"{self.name} notifies people of incidents; only Punctual may call it.")
        try:
            return super().__call__(*args, **kwargs)
        except errors.Undeliverable as exc:
            raise PermanentFailure(str(exc)) from None
        except errors.DeliveryFailed as exc:
            if exc.after is None:
                raise
            raise RetryLater(str(exc), after=exc.after) from None


@celery_app.task(name=messages.WEBHOOK, base=Notification, bind=True, batchable=False)  # type: ignore[untyped-decorator]
def webhook(self: Any, notice: dict[str, Any]) -> dict[str, Any]:
    """Notify about incidents with a signed request."""
    return notification_webhook.send(self.request.id, notice)


@celery_app.task(name=messages.EMAIL, base=Notification, bind=True, batchable=False)  # type: ignore[untyped-decorator]
def email(self: Any, notice: dict[str, Any], to: str) -> dict[str, Any]:  # noqa: ARG001 - as every target of ours
    """Notify about incidents by e-mail."""
    return mail.send(notice, to)


@celery_app.task(name=messages.CHANNEL, base=Notification, batchable=False)  # type: ignore[untyped-decorator]
def channel(notice: dict[str, Any], channel: str) -> dict[str, Any]:
    """Notify about incidents in a chat or paging service."""
    return notification_channel.send(notice, channel)
