"""The beat process: `celery -A beat.main:celery_app beat`."""

import gc
import signal
from types import FrameType
from typing import Any

from celery.signals import beat_init, setup_logging

from app import settings
from app.broker.celery_app import celery_app, ignore_option_variables
from app.notifications.transports import channel_urls
from app.process import deadline
from app.telemetry import logs
from beat import status

GC_THRESHOLD = 50_000
"""Python's garbage collector runs after this many new objects. Firing a batch of tasks creates about as many, and keeps
them until the batch is fired. With the default of 700, the collector scanned them repeatedly, which took a sixth of a
beat's time."""

ignore_option_variables()
celery_app.conf.update(
    beat_scheduler="beat.scheduler:PunctualScheduler",
    beat_max_loop_interval=1,
    beat_enable_remote_control=True,
    beat_remote_control_max_tick_age=5,
    # without this setting, RedBeat would use the broker's URL
    redbeat_redis_url=settings.load().REDIS_URL.get_secret_value(),
    redbeat_redis_options={},
)


@setup_logging.connect  # type: ignore[untyped-decorator]
def _log(**_: Any) -> None:
    logs.configure()


@beat_init.connect  # type: ignore[untyped-decorator]
def _name(sender: Any, **_: Any) -> None:
    """Answer to Celery's remote control under the name that `GET /cluster` shows."""
    sender.hostname = status.NAME


@beat_init.connect  # type: ignore[untyped-decorator]
def _watch_deadline(**_: Any) -> None:
    deadline.watch()


@beat_init.connect  # type: ignore[untyped-decorator]
def _check_channels(**_: Any) -> None:
    channel_urls.check_in_background()


@beat_init.connect  # type: ignore[untyped-decorator]
def _collect_rarely(**_: Any) -> None:
    """Exclude all existing objects from garbage collection, because they stay until the process ends."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


@beat_init.connect  # type: ignore[untyped-decorator]
def _stop_between_ticks(sender: Any, **_: Any) -> None:
    """Replace Celery's signal handler, which would close the scheduler in the middle of a tick."""

    def stop(_signum: int, _frame: FrameType | None) -> None:
        sender.stop()

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
