"""The table of timelines: when the calls of an entry arrive, under the app's own beat and under Punctual.

`integration/rules/test_timelines.py` plays all rows of a store together on moved clocks, with `strangers/timeline.py`.
Times are seconds since the start, which is 5 s after a full minute.
"""

from typing import NamedTuple

LENGTH = 84
HOUR = 3_600
DAY = 86_400

AFTER_FIRING = 0.5
"""Marks an edit that comes after Punctual has fired the slots of its second, and before the beat process sends them."""


class Row(NamedTuple):
    entry: dict
    calls: list[int]
    """When stock Celery executes it."""
    edits: tuple = ()
    """Each has a time, an action and its fields."""
    differs: tuple[str, str] | None = None
    """The part of the call that differs under Punctual, and words of the log line about it."""


def row(calls, *edits, differs=None, **entry):
    return Row(entry, calls, edits, differs)


def change(at=34, **fields):
    return at, "change", fields


DELETE = (34, "delete", {})
CREATE = (34, "create", {})

DJANGO = {
    "interval": row([20, 40, 60, 80], every=20),
    "interval with start": row([15, 45, 75], every=30, start_time=15),
    "hourly, started 10 min ago": row([0], every=HOUR, start_time=-600),
    "monthly, started 2 days ago": row([0], every=30 * DAY, start_time=-2 * DAY),
    "hourly, overdue": row([0], every=HOUR, last_run_at=30 - 2 * HOUR),
    "weekly, overdue by 2 days": row([0], every=7 * DAY, last_run_at=-9 * DAY),
    "last run in the future": row([50, 70], every=20, last_run_at=30),
    "clocked": row([15], clocked=15),
    "clocked an hour ago": row([0], clocked=-HOUR),
    "clocked 2 days ago": row([0], clocked=-2 * DAY),
    "clocked, then moved": row([50], change(20, clocked=50), clocked=30),
    "clocked, enabled again": row([8, 55], change(enabled=True, clocked=55), clocked=8),
    "clocked with later start": row([40], clocked=10, start_time=40),
    "clocked after its expiry": row([], clocked=40, expires=20),
    "one-off interval": row([10], every=10, one_off=True),
    "one-off interval with start": row([20], every=DAY, one_off=True, start_time=20),
    "one-off cron": row([55], minutely=True, one_off=True),
    "becomes one-off": row([10, 20, 30], change(one_off=True), every=10),
    "cron": row([55], minutely=True),
    "cron in Kathmandu": row([55], daily=55, zone="Asia/Kathmandu"),
    "cron past its deadline": row([], daily=-HOUR, last_run_at=-DAY),
    "cron within its deadline": row([0], daily=-120, last_run_at=-DAY),
    "cron with later start": row([55], minutely=True, start_time=45),
    "expires": row([10, 20, 30], every=10, expires=35, differs=("expires", "when the entry expires")),
    "options": row([30, 60], every=30, expire_seconds=50, priority=6, headers='{"tenant": "a", "n": {"x": 1}}'),
    "routing key": row([30, 60], every=30, routing_key="shop", exchange="shop"),
    "10 s to 40 s": row([10, 20, 30, 70], change(every=40), every=10),
    "hour to 20 s": row([54, 74], change(every=20), every=HOUR),
    "day to hour": row([34], change(every=HOUR), every=DAY, last_run_at=-5.5 * HOUR),
    "off and on": row([74], change(20, enabled=False), change(enabled=True), every=40),
    "deleted before sending": row([20], (20 + AFTER_FIRING, "delete", {}), clocked=20, routing_key="shop"),
    "new arguments": row([20, 40, 60, 80], change(value=2), every=20),
    "made again": row([74], DELETE, CREATE, every=40),
    "decorated function": row([30, 60], every=30, task="shop.decorated"),
    "crash": row([8], clocked=8, task="shop.crash"),
    "7c9e6679-7425-40de-944b-e07fc1f90ae7": row([15], clocked=15),
    "12345678": row([15], clocked=15),
    "poll https://example.invalid/a?b=1": row([15], clocked=15),
    "similar name": row([30, 60], every=30),
    "similar  name": row([30, 60], every=30),
    "order of keys": row([15], clocked=15, value={"surname": 1, "id": 2, "city": 3}, differs=("text", "another order")),
    "numbers": row([15], clocked=15, value=[1.0, 1e22, 2**70]),
    "braces": row([15], clocked=15, value="Hi {{task}} {{name}}"),
    "a NUL": row([15], clocked=15, value="a\0b"),
    "a datetime": row([15], clocked=15, value={"__type__": "datetime", "__value__": "2090-01-01T00:00:00"}),
}

REDBEAT = {
    "interval": row([20, 40, 60, 80], every=20),
    "relative": row([55], every=60, relative=True),
    "cron": row([55], minutely=True),
    "disabled": row([], every=10, enabled=False),
    "overdue": row([0], every=HOUR, last_run_at=30 - 2 * HOUR),
    "rule, once": row([15], dtstart=15, count=1),
    "rule, once, saved again": row([15, 55], change(dtstart=55), dtstart=15, count=1),
    "rule, three times": row([15, 35, 55], dtstart=15, interval=20, count=3),
    "rule, from now": row([60], freq="MINUTELY"),
    "rule, until": row([10, 25, 40], dtstart=10, interval=15, until=45),
    "removes its entry, retries": row([20, 35], (21, "delete", {}), dtstart=20, count=1, task="shop.retry"),
    "rescheduled": row([74], (34, "reschedule", {}), every=40),
    "rescheduled after a call": row([20, 54, 74], (34, "reschedule", {}), every=20),
    "deleted before sending": row([20], (20 + AFTER_FIRING, "delete", {}), every=20, options={"time_limit": 600}),
    "deleted": row([15, 30], DELETE, every=15),
    "made again": row([74], DELETE, CREATE, every=40),
    "soft limit": row([30, 60], every=30, options={"soft_time_limit": 60}),
    "hard limit": row([30, 60], every=30, options={"time_limit": 600}),
    "both limits": row([30, 60], every=30, options={"soft_time_limit": 60, "time_limit": 600}),
    "countdown": row([40, 70], every=30, options={"countdown": 10}),
    "headers": row([30, 60], every=30, options={"headers": {"origin": "x", "tenant": "a"}}),
}

TENANTS = {
    "in the usual table": row([30, 60], every=30),
    "of a tenant, with the same primary key": row([20, 40, 60, 80], every=20, using="north"),
    "of a tenant, disabled": row([15, 30], change(enabled=False), every=15, using="north"),
    "disabled": row([15, 30], change(enabled=False), every=15),
    "not selected": row([], every=10, description="hidden"),
}
"""Rows under a subclass whose `enabled_models` reads two databases, and adds a header."""

TABLES = {"django": DJANGO, "redbeat": REDBEAT, "tenants": TENANTS}
