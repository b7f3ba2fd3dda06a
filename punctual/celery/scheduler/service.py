"""The scheduler that `celery beat` runs: the app's own class, without its clock."""

import logging
import threading
from typing import Any

from celery import Celery, beat
from celery.utils.serialization import strtobool

from punctual.celery.scheduler import own_calls
from punctual.celery.scheduler.copier import Copier
from punctual.celery.scheduler.handover import Handover
from punctual.celery.scheduler.identity import Identity
from punctual.celery.scheduler.lease import Lease, hide_requests
from punctual.celery.scheduler.reading import choice
from punctual.client import Client
from punctual.converters import app_code
from punctual.errors import Misconfigured

STOP_TIMEOUT = 3.0
"""Seconds that a stopping process has to finish a call, and to return its lease."""

log = logging.getLogger(__name__)


class Scheduler(beat.Scheduler):  # type: ignore[misc]
    """Follows the scheduler that the app's setting `beat_scheduler` names.

    The result is an instance of that class too, because the app's code and its receivers of `beat_init` expect one.
    """

    def __new__(cls, app: Celery, *args: Any, **options: Any) -> Any:
        configured = choice.configured_class(app)
        library = choice.library_class(configured)
        if choice.is_own(configured, "maybe_due"):
            raise SystemExit(f"punctual: cannot follow {configured.__name__}. Move its `maybe_due` into `is_due`")
        # below the app's class, so that its own `tick` still runs, and reaches ours through `super()`
        clock = type("Clock", (_Clock, library), {})
        bases = (_Following, clock) if configured is library else (_Following, configured, clock)
        return type("Scheduler", bases, {"__module__": "punctual.celery", "followed": configured})(
            app, *args, **options
        )


class _Clock:
    handover: Handover

    def tick(self, *_: Any, **__: Any) -> float:
        return self.handover.step()


class _Following(beat.Scheduler):  # type: ignore[misc]
    followed: type
    is_following = True

    def __init__(self, app: Celery, *args: Any, lazy: bool = False, **options: Any) -> None:
        self.punctual_identity = Identity(choice.owner(app), self.followed)
        self.has_fallback = _has_fallback(app)
        self.lease: Lease | None = None
        self.caller: own_calls.OwnCaller | None = None
        self.sending_error: BaseException | None = None
        self.fallback_error: BaseException | None = None
        self.is_in_fallback = False
        self.is_closed = False
        if not lazy:
            _warn_unless_connected(app)
            choice.refuse_unnamed(app)
            self.lease = Lease(_connect(), self.punctual_identity)
            hide_requests()
        super().__init__(app, *args, lazy=lazy, **options)
        self.lock_key = None  # RedBeat would let only one process start
        if self.lease:
            self.copier = Copier(_connect(), self.lease, choice.reader(self, self.followed))
            schedule_file = options.get("schedule_filename") or app.conf.beat_schedule_filename
            self.handover = Handover(self.copier, schedule_file, has_fallback=self.has_fallback)

    @property
    def info(self) -> str:
        facts = {
            "follows": f"{self.followed.__module__}.{self.followed.__name__}",
            "owner": self.punctual_identity.owner,
            "fallback": "on" if self.has_fallback else "off",
        }
        return "\n".join(f"    . {name} -> {value}" for name, value in facts.items())

    def tick(self, *args: Any, **options: Any) -> float:
        if self.lease and self.caller is None:  # only now, because the receivers of `beat_init` come first
            self.caller = own_calls.OwnCaller(self, self.copier.reader, self.lease.process)
            self.caller.start()
            self.lease.start()
        pause = float(super().tick(*args, **options))
        # Celery's signal handler calls `close`, and raises SystemExit. If it interrupts a read from the broker, the
        # closed connection replaces that exception by an error, which the step catches.
        if self.is_closed:
            raise SystemExit
        return pause

    def all_as_schedule(self) -> Any:
        """Spare django-celery-beat the loading of all rows at its start, unless the app's own code may need them."""
        return {} if self.followed is choice.library_class(self.followed) else super().all_as_schedule()

    def _get_crontab_exclude_query(self) -> Any:
        """Exclude nothing, because django-celery-beat hides the crontabs that are not due within two hours."""
        from django.db.models import Q  # noqa: PLC0415 - only django-celery-beat calls this method

        return Q(pk__in=[])

    def send_in_fallback(self, entry: Any) -> BaseException | None:
        """Send a call, and return the exception that Celery has logged."""
        self.is_in_fallback = True
        self.fallback_error = None
        try:
            self.apply_entry(entry)
        finally:
            self.is_in_fallback = False
        return self.fallback_error

    def apply_async(self, *args: Any, **options: Any) -> Any:
        """Keep the exception of a call, which Celery would only log."""
        is_for_run = threading.current_thread() is self.caller
        if not is_for_run and not self.is_in_fallback:
            raise SystemExit(
                f"punctual: {self.followed.__name__} sends calls by itself, so they would arrive twice."
                " Its `tick` must leave the sending to `super().tick()`"
            )
        try:
            return super().apply_async(*args, **options)
        except Exception as exc:
            error = (exc.__context__ or exc) if isinstance(exc, beat.SchedulingError) else exc
            if is_for_run:  # both threads may be sending
                self.sending_error = error
            else:
                self.fallback_error = error
            raise

    def should_sync(self) -> bool:
        """Keep the timer of the app's own class, which may find its entries in `sync`. The reader syncs the others."""
        if self.followed is choice.library_class(self.followed):
            return False
        # a file must not be written from the thread that sends calls
        return threading.current_thread() is not self.caller and bool(super().should_sync())

    def _do_sync(self) -> None:
        if not hasattr(self, "copier"):  # the app's `setup_schedule` may call this
            super()._do_sync()
            return
        try:
            self.copier.reader.sync(super()._do_sync)
        except Exception:  # the app's own code and database, whose failure must not end the fallback
            log.exception("cannot sync the schedule of %s, retrying at its next sync", self.followed.__name__)

    def close(self) -> None:
        self.is_closed = True
        if self.lease and self.caller:
            for thread in (self.lease, self.caller):
                thread.stopping.set()
            for thread in (self.lease, self.caller):
                thread.join(STOP_TIMEOUT)
        if self.lease:
            self.handover.inquirer.close()
        super().close()


def _has_fallback(app: Celery) -> bool:
    value = app.conf.get("punctual_fallback") or False
    try:
        return bool(strtobool(value))  # settings from the environment are texts
    except TypeError:
        raise SystemExit(f"punctual: the setting `punctual_fallback` must be True or False, not {value!r}") from None


def _warn_unless_connected(app: Celery) -> None:
    if app.conf.task_protocol != 1 and not app_code.can_send(app):
        log.warning(
            "this app is not connected, so runs have no output, and moving back does not pause its tasks."
            " Call punctual.celery.connect(app) after creating the app, and restart its workers"
        )


def _connect() -> Client:
    try:
        return Client()
    except Misconfigured as exc:
        raise SystemExit(f"punctual: {exc}") from None
