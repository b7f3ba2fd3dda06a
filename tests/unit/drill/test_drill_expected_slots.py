"""Which slots must, may or must not run after a history of API calls. Times are seconds after noon."""

from datetime import UTC, datetime, timedelta

import pytest

from drill import expected_slots
from drill.expected_slots import Requirement
from drill.history import Answer, Call, History, Operation

NOON = datetime(2026, 6, 1, 12, tzinfo=UTC)
OK, REFUSED, UNKNOWN = Answer.ACKNOWLEDGED, Answer.REFUSED, Answer.UNKNOWN


def at(seconds):
    return NOON + timedelta(seconds=seconds)


def once(seconds):
    return {"type": "once", "at": at(seconds).isoformat()}


def every(seconds, anchor=0.0):
    return {"type": "interval", "every": seconds, "anchor": at(anchor).isoformat()}


def call(operation, requested, answered_, answer=OK, schedule=None, task="t"):
    return Call(
        task=task,
        operation=operation,
        requested_at=at(requested),
        answered_at=at(answered_),
        answer=answer,
        schedule=schedule,
    )


def classify_slots(calls, until=20.0):
    """Return the seconds after noon of the slots that must run, that may run, and that are paused."""
    slots = {requirement: [] for requirement in Requirement}
    for slot in expected_slots.slots(History(calls=tuple(calls)), at(until)):
        slots[slot.requirement].append((slot.at - NOON).total_seconds())
    return slots[Requirement.MUST], slots[Requirement.MAY], slots[Requirement.PAUSED]


REGISTERED = call(Operation.REGISTER, 0.9, 1.1, schedule=every(2))

HISTORIES = {
    "a future one-time slot must run": ([call(Operation.REGISTER, 0, 1, schedule=once(5))], [5], [], []),
    "a slot that is past when its creation is answered must run": (
        [call(Operation.REGISTER, 0, 1, schedule=once(-40))],
        [-40],
        [],
        [],
    ),
    "a slot after the end of the test is not expected": (
        [call(Operation.REGISTER, 0, 1, schedule=once(21))],
        [],
        [],
        [],
    ),
    "a refused task has no slots": ([call(Operation.REGISTER, 0, 1, REFUSED, once(5))], [], [], []),
    "a task whose creation has no answer may have its slot": (
        [call(Operation.REGISTER, 0, 1, UNKNOWN, once(5))],
        [],
        [5],
        [],
    ),
    "a task whose creation has no answer may have a past slot": (
        [call(Operation.REGISTER, 0, 1, UNKNOWN, once(-5))],
        [],
        [-5],
        [],
    ),
    "an interval has slots from its anchor and period after the answer": (
        [REGISTERED],
        [2, 4, 6, 8, 10, 12, 14, 16, 18],
        [0],
        [],
    ),
    "the anchor may be in the future": (
        [call(Operation.REGISTER, 0, 1, schedule=every(5, 7.5))],
        [7.5, 12.5, 17.5],
        [],
        [],
    ),
    "the anchor may be in the distant past": (
        [call(Operation.REGISTER, 0, 1, schedule=every(7, -1000))],
        [1, 8, 15],
        [],
        [],
    ),
    "slots between a request and its answer are optional": (
        [call(Operation.REGISTER, 1, 5, schedule=every(2))],
        [6, 8, 10, 12, 14, 16, 18],
        [0, 2, 4],
        [],
    ),
    "a change replaces the slots by those of the new schedule": (
        [REGISTERED, call(Operation.CHANGE, 6.9, 7.1, schedule=every(4, 1))],
        [2, 4, 9, 13, 17],
        [0, 6, 8],
        [],
    ),
    "a slot of both schedules during a change is optional": (
        [REGISTERED, call(Operation.CHANGE, 6.9, 7.1, schedule=every(4))],
        [2, 4, 12, 16],
        [0, 6, 8],
        [],
    ),
    "a paused task has no slots, and those within a second are optional": (
        [REGISTERED, call(Operation.PAUSE, 6.9, 7.1)],
        [2, 4],
        [0, 6, 8],
        [10, 12, 14, 16, 18],
    ),
    "a resumed task has slots again": (
        [REGISTERED, call(Operation.PAUSE, 6.9, 7.1), call(Operation.RESUME, 12.9, 13.1)],
        [2, 4, 16, 18],
        [0, 6, 8, 12, 14],
        [10],
    ),
    "a refused pause changes nothing": (
        [REGISTERED, call(Operation.PAUSE, 6.9, 7.1, REFUSED)],
        [2, 4, 6, 8, 10, 12, 14, 16, 18],
        [0],
        [],
    ),
    "all slots after a pause without an answer are optional": (
        [REGISTERED, call(Operation.PAUSE, 6.9, 15, UNKNOWN)],
        [2, 4],
        [0, 6, 8, 10, 12, 14, 16, 18],
        [],
    ),
    "all slots of both schedules after a change without an answer are optional": (
        [REGISTERED, call(Operation.CHANGE, 6.9, 15, UNKNOWN, every(6, 1))],
        [2, 4],
        [0, 6, 7, 8, 10, 12, 13, 14, 16, 18, 19],
        [],
    ),
    "a deleted task has no slots": ([REGISTERED, call(Operation.DELETE, 6.9, 7.1)], [2, 4], [0, 6, 8], []),
    "a moved one-time slot runs at its new time": (
        [call(Operation.REGISTER, 0, 1, schedule=once(12)), call(Operation.CHANGE, 5, 5.1, schedule=once(9))],
        [9],
        [],
        [],
    ),
    "a one-time slot that is moved into the past runs immediately": (
        [call(Operation.REGISTER, 0, 1, schedule=once(12)), call(Operation.CHANGE, 5, 5.1, schedule=once(2))],
        [2],
        [],
        [],
    ),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_requirements_after_a_history_of_calls(name):
    calls, *expected = HISTORIES[name]
    assert classify_slots(calls) == tuple(expected)


def test_a_cron_schedule_for_every_minute_is_due_each_minute():
    schedule = {"type": "cron", "expression": "* * * * *", "timezone": "Europe/Paris"}
    assert classify_slots([call(Operation.REGISTER, 1, 2, schedule=schedule)], until=185) == ([60, 120, 180], [0], [])


def test_a_slot_in_the_past_is_due_when_the_request_is_answered():
    [slot] = expected_slots.slots(History(calls=(call(Operation.REGISTER, 0, 1, schedule=once(-40)),)), at(20))
    assert (slot.at, slot.due) == (at(-40), at(1))


def test_a_slot_contains_the_time_from_which_a_deletion_may_cancel_it():
    slots = expected_slots.slots(History(calls=(REGISTERED, call(Operation.DELETE, 6.9, 7.1))), at(20))
    assert {slot.cancelled_at for slot in slots if slot.requirement == Requirement.MUST} == {at(6.9)}


def test_an_unknown_type_of_schedule_raises_an_error():
    with pytest.raises(ValueError, match="rrule"):
        expected_slots.slots(History(calls=(call(Operation.REGISTER, 0, 1, schedule={"type": "rrule"}),)), at(20))


def test_a_history_can_be_saved_as_json_and_loaded_again():
    history = History(calls=(REGISTERED, call(Operation.PAUSE, 6.9, 15, UNKNOWN)))
    assert History.load(history.dump()) == history
