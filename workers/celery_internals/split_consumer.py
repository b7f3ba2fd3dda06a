"""Runs Celery's consumer on its own thread, with its own event loop.

In Celery, one event loop serves the broker and the pool. Each call of the broker blocks it, and it does not run at all
without a connection. Here the pool keeps that loop on the main thread, which never waits for the broker thread.
"""

import contextlib
import errno
import logging
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from functools import partial
from typing import Any

from celery.exceptions import WorkerLostError, WorkerShutdown, WorkerTerminate
from celery.utils.dispatch import Signal
from celery.utils.threads import bound_open_broker_sockets
from celery.worker import state
from celery.worker.consumer.consumer import CONNECTION_RETRY, Consumer
from kombu.asynchronous import Hub
from kombu.asynchronous.timer import Timer

from workers.celery_internals import unacknowledged
from workers.celery_internals.threads import broker_steps, main_steps

START_TIMEOUT = 2.0
"""Seconds for which a new worker waits for the broker, before it begins to work without it."""

DISCONNECT_TIMEOUT = 1.5
"""Seconds for which a worker waits until the broker has got the last acknowledgements of a connection."""

RESTART_DELAY = 1.0
"""Seconds between an unexpected error of the consumer and its next connection."""

POLL_INTERVAL = 0.1
"""Seconds between two checks of a thread that waits outside of its event loop."""

BACKEND_METHODS = ("mark_as_failure", "mark_as_retry", "mark_as_revoked", "get_state")
"""The methods with which Celery answers for a killed or revoked call. The result backend uses the broker for them.

A diverted method returns None, so `workers.node.revocations` repeats the query on the broker thread.
"""

work_begins = Signal(name="work_begins")
"""Is sent once on the main thread, with or without a broker. Celery's `worker_ready` follows the first connection."""

log = logging.getLogger(__name__)


class _SharedSet(weakref.WeakSet[Any]):
    """A set of requests that one thread may read while the other one changes it."""

    def __iter__(self) -> Iterator[Any]:
        for reference in self.data.copy():  # type: ignore[attr-defined]
            if (request := reference()) is not None:
                yield request


class SplitConsumer(Consumer):  # type: ignore[misc]
    """`hub` and `timer` belong to the broker thread, and `main_hub` belongs to the main thread."""

    connection: Any

    restart_count = 0
    """Celery begins with -1, and would then check the pool on the broker thread."""

    def __init__(self, *args: Any, hub: Any, **kwargs: Any) -> None:
        timer = Timer(max_interval=hub.timer.max_interval)
        super().__init__(*args, **kwargs | {"hub": Hub(timer), "timer": timer})
        self.main_hub = hub
        self.broker_errors = self.connection_errors + self.channel_errors
        self.broker_thread = threading.Thread(target=self._serve_broker, name="broker", daemon=True)
        self.is_in_main_loop = False
        self.has_begun = False
        self.has_connected = False
        self.exit_reason: BaseException | None = None
        """The exception that has ended the consumer. The main thread raises it again."""
        self.closed = threading.Event()
        """Is set when the main thread has left its event loop, and has rejected the messages that it held."""
        self.has_pool_ended = False
        self.holder: unacknowledged.Holder | None = None
        """The record of the messages from the latest connection, if Redis is the broker."""
        main_steps.open(threading.current_thread())
        broker_steps.open(self.broker_thread)

    # On the main thread

    def start(self) -> None:
        """Serve the pool until the worker stops."""
        self.prepare_main_loop()
        if not self.pool.did_start_ok():
            raise WorkerLostError("Could not start worker processes")
        self.broker_thread.start()
        self.main_hub.call_later(START_TIMEOUT, self._begin)
        while True:
            self.is_in_main_loop = True
            try:
                self._turn_main_loop()
            except self.broker_errors as exc:  # Celery survives these too. They include OSError, as from a pipe
                if getattr(exc, "errno", None) == errno.EMFILE:
                    log.critical("too many open files, stopping")
                    raise WorkerTerminate(1) from exc
                log.exception("error in the main loop; continuing")
                time.sleep(POLL_INTERVAL)
            finally:
                self.is_in_main_loop = False

    def prepare_main_loop(self) -> None:
        for requests in (state.reserved_requests, state.active_requests, state.scheduled_requests):
            requests.__class__ = _SharedSet  # in place, because Celery's functions are bound to these objects
        backend = self.app.backend  # each thread has its own
        for name in BACKEND_METHODS:
            setattr(backend, name, broker_steps.divert(getattr(backend, name)))
        for step in self.steps:
            if not type(step).__module__.startswith(("celery.", "workers.")):  # a user's step may set signal handlers
                step.start = partial(self.ask_main_thread, step.start)
        self.update_strategies()  # its imports must not happen on the broker thread, during a fork
        self.main_hub.add_reader(main_steps.reader, main_steps.call_all)
        self.controller.register_with_event_loop(self.main_hub)
        self.controller.register_with_event_loop = lambda _hub: None  # Celery would move the pool after each connect

    def _turn_main_loop(self) -> None:
        state.maybe_shutdown()
        for _ in self.main_hub.create_loop():
            state.maybe_shutdown()
            if self.exit_reason is not None:
                raise self.exit_reason

    def _begin(self) -> None:
        if self.has_begun:
            return
        self.has_begun = True
        if not self.has_connected:
            log.warning("no connection to the broker yet, taking runs from PostgreSQL")
        work_begins.send(sender=self)

    def close(self) -> None:
        """Let the broker thread stop consuming. Celery calls this first when the worker stops."""
        if state.should_stop is None:  # an error stops the worker, instead of a signal
            state.should_stop = 1
        self.closed.set()
        broker_steps.wake()

    def stop(self) -> None:
        """Forget the jobs that no process has accepted. Celery then waits for the pool."""
        self.controller.semaphore.clear()
        for request in state.reserved_requests:
            if request not in state.active_requests:
                state.task_ready(request)
        self.pool.flush()

    def shutdown(self) -> None:
        """Let the broker thread disconnect. Celery calls this after the end of the pool."""
        unacknowledged.prepare()
        self.has_pool_ended = True
        broker_steps.wake()
        if state.should_terminate and self.has_connected:  # a warm shutdown waits in `worker_shutdown`
            self.broker_thread.join(DISCONNECT_TIMEOUT)
            unacknowledged.return_remaining()

    # On any thread

    def call_soon_ack(self, function: Callable[..., object], *args: Any, **kwargs: Any) -> None:
        broker_steps.add(partial(function, *args, **kwargs))

    # On the broker thread

    def _serve_broker(self) -> None:
        self.app.set_current()
        try:
            self._consume()
        except BaseException as exc:  # noqa: BLE001 - a stop is an exception too
            self.exit_reason = exc
            main_steps.wake()
        self.closed.wait()
        _attempt(self.stop_consuming)
        self._call_steps()
        _attempt(super().stop)
        while not self.has_pool_ended:  # ordinary calls are acknowledged after their end
            broker_steps.wait(POLL_INTERVAL)
            self._call_steps()
            self.hub.fire_timers()
        self._call_steps()
        _attempt(super().shutdown)

    def _consume(self) -> None:
        """Consume until the worker stops. After a lost connection, kombu raises errors that Celery does not expect."""
        while True:
            try:
                super().start()
            except Exception as exc:
                if not self.has_begun:  # a faulty extension must fail the start
                    raise
                log.exception("the consumer has failed, reconnecting; runs continue")
                self.on_connection_error_after_connected(exc)
                self.on_close()
                self._cancel_connection_timer_entries()
                self.blueprint.restart(self)
                self.closed.wait(RESTART_DELAY)
            else:
                raise WorkerShutdown

    def on_connection_error_after_connected(self, exc: Exception) -> None:
        """Drop a lost connection.

        Celery's own method closes it twice, which fails on Redis. It also changes the default timeout of all sockets
        meanwhile, which a fork would keep.
        """
        log.warning("%s (%r)", CONNECTION_RETRY, exc)
        if self.holder is not None:
            self.holder.note_loss()
        connection, self.connection = self.connection, None
        with contextlib.suppress(Exception):
            bound_open_broker_sockets(connection, DISCONNECT_TIMEOUT)
            connection.collect(socket_timeout=socket.getdefaulttimeout())

    def _call_steps(self) -> None:
        """Call all steps, even if one fails. The event loop notices a lost connection by itself."""
        while not _attempt(broker_steps.call_all):
            pass

    def stop_consuming(self) -> None:
        """Receive no further message. The rejected ones return to the broker after this."""
        raise NotImplementedError

    def ask_main_thread(self, function: Callable[..., Any], *args: Any) -> Any:
        """Wait while the main thread calls a function, which may therefore use the objects of both threads."""
        answer: Future[Any] = Future()

        def call() -> None:
            if not self.is_in_main_loop:  # a stop calls the waiting steps too
                return
            try:
                answer.set_result(function(*args))
            except Exception as exc:  # noqa: BLE001 - raised on the waiting thread
                answer.set_exception(exc)

        main_steps.add(call)
        while wait([answer], POLL_INTERVAL).not_done:
            if self.closed.is_set():
                raise WorkerShutdown
        return answer.result()

    def register_with_event_loop(self, hub: Any) -> None:
        """Called by Celery after each connect."""
        super().register_with_event_loop(hub)
        hub.add_reader(broker_steps.reader, self._call_steps)
        self.holder = unacknowledged.watch(self.task_consumer.channel)
        if self.holder is not None:
            hub.call_repeatedly(unacknowledged.CATCH_UP_INTERVAL, unacknowledged.catch_up)
        # at a cold shutdown, Celery's signal handler calls this
        self.task_consumer.cancel = broker_steps.divert(self.task_consumer.cancel)

    def on_ready(self) -> None:
        """Called by Celery whenever it has begun to consume."""
        if not self.has_connected:
            self.has_connected = True
            self.ask_main_thread(self._announce_readiness)

    def _announce_readiness(self) -> None:
        self._begin()
        super().on_ready()

    def on_close(self) -> None:
        """Forget the calls that wait for their ETA or a rate limit, because they return to the broker.

        Celery calls this for a lost connection or a stop. Its own method would also empty the pool.
        """
        for bucket in filter(None, self.task_buckets.values()):
            bucket.clear_pending()
        for request in state.scheduled_requests:
            request._eta_timer_entry.cancel()  # noqa: SLF001 - as Celery does
            state.task_ready(request)
        # After an error during the connect, Celery leaves the old sockets in the loop. They would end the next try too.
        with contextlib.suppress(Exception):
            self.hub.reset()


def _attempt(call: Callable[[], object]) -> bool:
    """Return whether a call of the broker has succeeded. Log its error, because the next calls must follow anyway."""
    try:
        call()
    except Exception as exc:  # noqa: BLE001 - each transport raises other errors
        log.warning("a call of the broker has failed: %r", exc)
        return False
    return True
