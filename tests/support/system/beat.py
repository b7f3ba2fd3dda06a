"""A beat without threads: the real scheduler, chores, admitter and notifier, one after the other."""

import threading
from contextvars import copy_context
from types import SimpleNamespace
from unittest import mock
from uuid import uuid4

from app import clock, settings, shards
from app.broker.publisher import Publisher
from app.dispatch import wakeup
from beat import main
from beat.chores.broker_watch import BrokerWatch
from beat.chores.contact import CHECK_INTERVAL, DatabaseContact
from beat.chores.obstacles import ObstacleChores
from beat.chores.repairs import Repairs
from beat.chores.rescue import Rescue
from beat.chores.shard_chores import ShardChores
from beat.chores.upkeep import Chores
from beat.leases import Leases
from beat.routines import notifier
from beat.scheduler import PunctualScheduler
from support.system.clock import Timer
from support.system.placement import in_own_shard

MAX_TICKS = 100
"""Ticks in one step. The scheduler does not wait while it has more to sync, and never if it fails."""

REDIS_TIMEOUT = 60
"""Seconds in which Redis must deliver a published message."""


class Beat:
    """Retention, the forecast, the pinger and the watchdog do not run."""

    def __init__(self, shard):
        self.shard = shard
        self.is_running = False
        self.start()

    @in_own_shard
    def start(self):
        """Start with an empty memory, as a new process does."""
        self.scheduler = scheduler = PunctualScheduler(main.celery_app, lazy=True)
        client = scheduler.entries.client
        leases = Leases(client, settings.load().PUNCTUAL_BUCKETS, clock.monotonic, name="beat")
        scheduler.create_parts(client, leases, Publisher())
        scheduler.wakeups = _Wakeups(client)
        self.contact = DatabaseContact(since=clock.monotonic(), last=clock.monotonic())
        rescue = Rescue(Publisher())
        rescue.contact = self.contact
        repairs = Repairs(Publisher(), leases.held_buckets, scheduler.admitter.check, self.contact)
        upkeep = Chores(Publisher(), scheduler.node.announce, self.contact)
        self.threads = [rescue, repairs, upkeep, ObstacleChores(Publisher()), BrokerWatch(Publisher())]
        self.threads += [ShardChores(other) for other in shards.others()]
        scheduler.node.publishers = [each.publisher for each in (scheduler, scheduler.admitter, *self.threads)]
        for thread in self.threads:
            for chore in thread.all:
                chore.worked_at = clock.monotonic()
        self.notifier = notifier.Notifier()
        self.contact_timer = Timer(CHECK_INTERVAL)
        self.notifier_timer = Timer(notifier.POLL_INTERVAL)
        self.is_running = True

    @in_own_shard
    def stop(self):
        """Release the buckets and leave the cluster, as after SIGTERM."""
        self.scheduler.hand_over()
        self.scheduler.node.leave()
        self.close()

    def close(self):
        """End without a notice, as after SIGKILL."""
        if not self.is_running:
            return
        self.is_running = False
        for sender in (self.scheduler, self.scheduler.admitter, *self.threads):
            sender.publisher.close()
        self.scheduler.wakeups.close()
        self.scheduler.entries.client.close()

    @in_own_shard
    def step(self):
        if not self.is_running:
            return
        if self.contact_timer.take_turn():
            self.contact.check()
        self.fire()
        self.do_chores()
        self.scheduler.admitter.step()
        if self.notifier_timer.take_turn():
            self.notify()

    @in_own_shard
    def fire(self):
        """Tick until the scheduler would wait."""
        for _ in range(MAX_TICKS):
            try:
                self.scheduler.tick()
            except _WouldWait:
                return

    @in_own_shard
    def do_chores(self):
        """Give each due chore one turn."""
        for thread in self.threads:
            for chore in thread.all:
                if clock.monotonic() >= chore.next_at and thread.has_work(chore):
                    thread.turn(chore)

    @in_own_shard
    def notify(self):
        """Send the notifications that no worker has claimed."""
        with mock.patch.object(notifier, "threading", SimpleNamespace(Thread=_ThreadInShard)):
            for thread in self.notifier.step():
                thread.join()


class _ThreadInShard(threading.Thread):
    """Stays in the shard of its creator. A real beat has only one shard for all its threads."""

    def start(self):
        self.context = copy_context()
        super().start()

    def run(self):
        self.context.run(super().run)


class _WouldWait(BaseException):
    """Ends a tick. The scheduler would catch an Exception."""


class _Wakeups:
    """A subscription that returns the waiting wake-ups, and then ends the tick."""

    subscribed = True

    def __init__(self, client):
        self.client = client
        self.end = f"end of the wake-ups {uuid4()}"  # all beats share the channel
        self.is_end_published = False
        self.subscription = client.pubsub()
        self.subscription.subscribe(wakeup.CHANNEL)
        self._read()  # the confirmation

    def get_message(self, **_):
        if not self.is_end_published:
            self.client.publish(wakeup.CHANNEL, self.end)
            self.is_end_published = True
        message = self._read()
        if message["data"] == self.end:
            self.is_end_published = False
            raise _WouldWait
        return message

    def close(self):
        self.subscription.close()

    def _read(self):
        message = None
        while message is None:  # the answer to a health check
            assert self.subscription.connection.can_read(REDIS_TIMEOUT)
            message = self.subscription.get_message(timeout=REDIS_TIMEOUT)
        return message
