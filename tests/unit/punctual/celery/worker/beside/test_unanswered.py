"""When a connected app sends a report again."""

from punctual.celery.worker.beside.unanswered import MAX_MESSAGES, MAX_PAUSE, MAX_REPEATS, REPEAT_AFTER, Unanswered

ENDED = {"kind": "succeeded", "run": {"run": "a"}}


def overtake(unanswered, reports):
    unanswered.add("held", reports, 0)
    unanswered.add("later", [], 0)
    unanswered.note_answer("later", 0)


def test_a_report_is_repeated_soon_after_a_later_message_was_answered():
    unanswered = Unanswered()
    overtake(unanswered, [{"kind": "started"}, {"kind": "output"}, ENDED])
    assert unanswered.take_overdue(REPEAT_AFTER / 2) == []
    assert unanswered.take_overdue(REPEAT_AFTER) == [ENDED | {"repeats": 1}]
    assert unanswered.take_overdue(60) == []


def test_a_late_answer_prevents_the_repetition():
    unanswered = Unanswered()
    overtake(unanswered, [ENDED])
    unanswered.note_answer("held", 0.5)
    assert unanswered.take_overdue(60) == []


def test_nothing_is_repeated_while_answers_are_slow():
    unanswered = Unanswered()
    unanswered.add("slow", [], -3)
    overtake(unanswered, [ENDED])
    unanswered.note_answer("slow", 0)
    assert unanswered.take_overdue(2.9) == []
    assert unanswered.take_overdue(3) == [ENDED | {"repeats": 1}]


def test_an_answer_after_a_long_outage_postpones_repetitions_only_briefly():
    unanswered = Unanswered()
    unanswered.add("old", [], -3600)
    overtake(unanswered, [ENDED])
    unanswered.note_answer("old", 0)
    assert unanswered.take_overdue(MAX_PAUSE - 0.1) == []
    assert unanswered.take_overdue(MAX_PAUSE) == [ENDED | {"repeats": 1}]


def test_nothing_is_repeated_and_little_is_kept_while_punctual_is_down():
    unanswered = Unanswered()
    for number in range(2 * MAX_MESSAGES):
        unanswered.add(str(number), [ENDED], 0)
    unanswered.note_answer("0", 0)
    assert unanswered.take_overdue(3600) == []
    assert len(unanswered.messages) == MAX_MESSAGES


def test_a_report_that_never_gets_an_answer_is_given_up():
    unanswered, reports, count = Unanswered(), [ENDED], 0
    while reports:
        overtake(unanswered, reports)
        reports = unanswered.take_overdue(REPEAT_AFTER)
        count += len(reports)
    assert count == MAX_REPEATS
