"""Each failed part of Punctual and each order of return, for each kind of entry. The clock starts at 12:00.

The parts fail at 45 s, and return one after the other from 130 s. `acceptance/test_app_outages.py` plays two of these
rows on real processes.
"""

import itertools
from datetime import timedelta

import pytest
from celery.schedules import crontab
from support.system.app_beat import KINDS, Follower, OneOff, OrdinaryBeat, Shop

EVERY = 20

FAILURE_AT = 45

RESTART = (62.5, 70)
"""In a rollback, the process with the option ends at the first time, and the ordinary beat starts at the second."""

RETURN_AT = 130

RETURN_GAP = 15

MAX_PAUSE = 60

ONE_OFF_TIMES = (55, 65, 80, 110)
"""Before the restart, within it, just before the fallback begins, and afterwards."""

SINGLE = [("workers",), ("web",), ("beats",), ("link",), ("beat-link",)]
TOGETHER = list(itertools.permutations(["web", "beats", "workers"]))
WITH_RUNNING_BEATS = [*itertools.permutations(["web", "workers"]), *itertools.permutations(["web", "link"])]
"""These beats cannot learn of a rollback, so the guide says to stop them first."""

ROWS = [
    *(("fallback", order) for order in SINGLE + TOGETHER + WITH_RUNNING_BEATS),
    *(("rollback", order) for order in [(), *SINGLE, *TOGETHER]),
    *(("waiting", order) for order in SINGLE + TOGETHER),
]
"""The app's reaction to the outage, and the failed parts in their order of return."""

QUICK_ROWS = {("fallback", ("workers",)), ("rollback", ())}


@pytest.fixture
def shop(system, monkeypatch, tmp_path):
    shop = Shop(system, monkeypatch, tmp_path)
    for kind in KINDS:
        shop.add(f"often, {kind}", EVERY, kind)
        for minute in (1, 2):
            shop.add(f"daily at {60 * minute}, {kind}", crontab(minute=minute, hour=12), kind)
        for seconds in ONE_OFF_TIMES:
            shop.add(f"once at {seconds}, {kind}", OneOff(system.clock.now() + timedelta(seconds=seconds)), kind)
    yield shop
    shop.close()


def as_case(row):
    reaction, order = row
    mark = pytest.mark.thorough if row in QUICK_ROWS else pytest.mark.slow
    return pytest.param(reaction, order, marks=mark, id="-".join([reaction, *order]))


@pytest.mark.parametrize(("reaction", "order"), [as_case(row) for row in ROWS])
def test_no_call_is_lost_or_doubled_and_calls_resume_within_a_minute(shop, reaction, order):
    process = Follower(shop, punctual_fallback=reaction == "fallback")
    shop.run_to(FAILURE_AT)
    assert [shop.task(f"often, {kind}")["sent_by"] for kind in KINDS] == ["punctual", "app", "app"]
    shop.stop(*order)
    if reaction == "rollback":
        shop.run_to(RESTART[0])
        process.end()
        shop.run_to(RESTART[1])
        OrdinaryBeat(shop)
    for number, part in enumerate(order):
        shop.run_to(RETURN_AT + number * RETURN_GAP)
        shop.start(part)
    returned_at = max(shop.now, RETURN_AT)
    shop.run_to(returned_at + 2 * EVERY)

    counts = {name: len(shop.times(name)) for name in shop.schedule if not name.startswith("often")}
    assert counts == dict.fromkeys(counts, 1)
    for kind in KINDS:
        calls = [call for call in shop.calls if call.name == f"often, {kind}"]
        slots = [call.slot // EVERY for call in calls]
        assert len(slots) == len(set(slots)), calls
        assert calls[-1].at >= shop.now - EVERY, calls
        assert calls[-1].sender == ("app" if reaction == "rollback" else "punctual"), calls
        if reaction != "waiting":
            assert max(later.at - earlier.at for earlier, later in itertools.pairwise(calls)) <= MAX_PAUSE, calls
