"""Descriptions are parsed again and compared with the slots, because users must be able to rely on them."""

import calendar
import re
from datetime import UTC, date, datetime, timedelta
from itertools import groupby, takewhile

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from app import errors, schedules

START = date(2027, 3, 31)
NOW = datetime(2027, 3, 31, tzinfo=UTC)
DAY = timedelta(days=1)
YEARS = [START + n * DAY for n in range(3 * 365)]
WEEKDAYS = {name: number for number, name in enumerate(calendar.day_name)}
MONTHS = {name: number for number, name in enumerate(calendar.month_name) if name}
PLACES = {"first": 1, "second": 2, "third": 3, "fourth": 4, "fifth": 5}
PLACE = r"(?:\d+(?:st|nd|rd|th)(?: to last)?|last|first|second|third|fourth|fifth)"
filtering = settings(suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much])


def parse_place(text):
    """Return 2 for `2nd`, -1 for `last`, and -2 for `2nd to last`."""
    number = re.match(r"\d+", text)
    if number:
        return -int(number[0]) if text.endswith("last") else int(number[0])
    return PLACES.get(text, -1)


def parse_numbers(text):
    """Return the ranges of a list such as `1, 5 to 9 and 12th`."""
    ranges = re.findall(r"(\d+)[a-z]{0,2}(?: to (\d+))?", text)
    return {number for first, last in ranges for number in range(int(first), int(last or first) + 1)}


def month_length(when):
    return calendar.monthrange(when.year, when.month)[1]


def parse_months(text):
    return {MONTHS[name] for name in re.findall(r"\w+", text or "") if name in MONTHS} or set(MONTHS.values())


def weekday_condition(text):
    """Return a function that checks whether a date is one of the described weekdays."""
    numbered = re.findall(rf"the ({PLACE}) (\w+day)( of the year)?", text)
    remaining_text = re.sub(rf"the {PLACE} \w+day", "", text)
    plain_weekdays = (
        set(range(5))
        if "weekday" in remaining_text
        else {WEEKDAYS[name] for name in re.findall(r"[A-Z]\w+day", remaining_text)}
    )

    def matches(when):
        for ordinal, name, of_year in numbered:
            days = 366 if calendar.isleap(when.year) else 365
            position, last = (when.timetuple().tm_yday, days) if of_year else (when.day, month_length(when))
            counted = (position + 6) // 7 if parse_place(ordinal) > 0 else -((last - position) // 7 + 1)
            if when.weekday() == WEEKDAYS[name] and counted == parse_place(ordinal):
                return True
        return when.weekday() in plain_weekdays

    return matches


def month_day_condition(text):
    """Do the same for days of the month, such as `the 1st and 5th to 9th day and the last weekday`."""
    stepped = re.fullmatch(r"every (\d+)\w\w day from the (\d+)\w\w to the (\d+)\w\w", text)
    if stepped:
        step, first, last = map(int, stepped.groups())
        return lambda when: when.day in range(first, last + 1, step)

    def matches(when):
        last_working_day = max(
            day for day in range(1, month_length(when) + 1) if date(when.year, when.month, day).weekday() < 5
        )
        is_last = "the last day" in text and when.day == month_length(when)
        return (
            when.day in parse_numbers(text) or is_last or ("the last weekday" in text and when.day == last_working_day)
        )

    return matches


def cron_day_condition(text):
    """Return a function that checks whether a date is one of the days in the description of a cron expression."""
    by_number = re.search(r" on (the [^M]+?|every .+?) of the month (or on|if it is) (.+?)(?:, in (.+))?$", text)
    if by_number:
        day, weekday, within = (
            month_day_condition(by_number[1]),
            weekday_condition(by_number[3]),
            parse_months(by_number[4]),
        )
        combine = any if by_number[2] == "or on" else all
        return lambda when: when.month in within and combine((day(when), weekday(when)))
    only_number = re.search(r" on (.+) of (every month|[A-Z].+)$", text)
    if only_number:
        return lambda when: when.month in parse_months(only_number[2]) and month_day_condition(only_number[1])(when)
    named = re.search(r"(?:^Every| on) ([^\d]*day.*?)(?: at [\d:, and]+)?(?: in ([A-Z].+))?$", text)
    within = parse_months(re.search(r"(?: in ([A-Z].+))?$", text)[1])
    if named and named[1] != "day":
        return lambda when: when.month in within and weekday_condition(named[1])(when)
    return lambda when: when.month in within


def cron_minutes(text):
    """Return the minutes of a day in the description of a cron expression."""
    clock = re.search(r"[Aa]t ((?:\d\d:\d\d(?:, | and )?)+)", text)
    if clock:
        return {int(hour) * 60 + int(minute) for hour, minute in re.findall(r"(\d\d):(\d\d)", clock[1])}
    listed = re.match(r"At minutes? ([\d, andto]+?)(?= of| from| in)", text)
    every = re.match(r"Every (\d*) ?(minute|hour)", text)
    step = 1 if listed else int(every[1] or 1) * (60 if every[2] == "hour" else 1)
    span = re.search(r"from (\d\d):00 to (\d\d):", text)
    within = re.search(r" in hours? ([\d, andto]+)", text)
    hours = (
        set(range(int(span[1]), int(span[2]) + 1)) if span else parse_numbers(within[1]) if within else set(range(24))
    )
    due = (minute for minute in range(0, 1440, step) if minute // 60 in hours)
    return {minute for minute in due if not listed or minute % 60 in parse_numbers(listed[1])}


def timetable_and_description(**fields):
    try:
        schedule = schedules.parse(fields, now=NOW)
    except errors.Invalid:
        assume(False)
    return schedules.Timetable(task_id=schedules.NO_TASK, schedule=schedule), schedules.describe(schedule)


def midnight(when):
    return datetime(when.year, when.month, when.day, tzinfo=UTC)


def lists_of(values, most=3):
    return st.lists(st.sampled_from(values), min_size=1, max_size=most, unique=True).map(",".join)


DAYS = lists_of(["1", "13", "31", "5-9", "20-22", "L", "LW"]) | st.sampled_from(
    ["*", "*", "*/2", "*/7", "1-31", "2-30/3"]
)
OF_WEEK = lists_of(["1", "SUN", "FRI", "TUE-THU", "FRI-MON", "1#2", "5L", "0#5"]) | st.sampled_from(
    ["*", "*", "*/2", "1-5", "0-7", "MON-SUN"]
)
OF_YEAR = lists_of(["1", "3-5", "DEC"]) | st.sampled_from(["*", "*", "1-12", "*/3"])
MINUTES = lists_of(["0", "30", "7", "10-20"]) | st.sampled_from(["*", "*/5", "*/7", "*/90", "0", "5/20"])
HOURS = lists_of(["0", "9", "11-14", "23"]) | st.sampled_from(["*", "*/6", "*/5", "9-17", "0-23"])


@pytest.mark.slow
@settings(filtering, max_examples=150)
@given(day=DAYS, month=OF_YEAR, weekday=OF_WEEK, time=st.sampled_from(["0 0", "*/5 9-17", "0 */6", "7 *", "* *"]))
def test_a_cron_expression_is_due_on_the_days_of_its_description(day, month, weekday, time):
    timetable, text = timetable_and_description(type="cron", expression=f"{time} {day} {month} {weekday}")
    is_described = cron_day_condition(text)
    for when in YEARS[:366]:
        slot = timetable.next_after(midnight(when) - timedelta(seconds=1))
        assert (slot.date() == when) == is_described(when), (text, when)


@settings(filtering, max_examples=100)
@given(minute=MINUTES, hour=HOURS, days=st.sampled_from(["* * *", "13 * 5", "* 3,4 *", "* * 1-5", "1 * *"]))
def test_a_cron_expression_is_due_at_the_times_of_its_description(minute, hour, days):
    timetable, text = timetable_and_description(type="cron", expression=f"{minute} {hour} {days}")
    first = timetable.next_after(NOW).date() + DAY
    day_start = midnight(timetable.next_after(midnight(first)).date())
    slots = timetable.between(day_start - timedelta(seconds=1), day_start + DAY - timedelta(seconds=1))
    assert {slot.hour * 60 + slot.minute for slot in slots} == cron_minutes(text), text


def rule_condition(text):
    """Return a function that checks one described condition of a rule for a date."""
    if re.search(r"\bday of the year", text):
        places = {parse_place(each) for each in re.findall(PLACE, text)}
        return lambda when: bool(places & {when.timetuple().tm_yday, (when - date(when.year + 1, 1, 1)).days})
    if re.search(r"[A-Z]\w+day|weekday", text):
        return weekday_condition(text)
    if text == "every day":
        return lambda _when: True
    places = {int(each) for each in re.findall(r"day (\d+)", text)}
    places |= {parse_place(each) for each in re.findall(rf"the ({PLACE}) day", text)}
    return lambda when: bool(places & {when.day, when.day - month_length(when) - 1})


def period_number(unit, when):
    """Return the consecutive number of the day, week, month or year that contains a date."""
    return {
        "day": when.toordinal(),
        "week": (when.toordinal() - 1) // 7,
        "month": when.year * 12 + when.month,
        "year": when.year,
    }[unit]


def rule_days(text):
    """Return the days in the description of a rule, from START on."""
    text = re.sub(r",? at \d\d:\d\d$", "", text)
    text, _, within = re.match(r"(.*?)( (?:in|of) ((?:[A-Z][a-z]+(?:, | and )?)+))?$", text).groups()
    every = re.match(r"Every (?:(\d+) )?(day|week|month|year)s?\b(?: (?:on|if it is) )?", text)
    interval, unit, remaining_text = (
        (int(every[1] or 1), every[2], text[every.end() :]) if every else (1, "day", text[6:])
    )
    positions = re.match(rf"the ((?:{PLACE}(?:, | and )?)+) (?:of these days: |(?=weekday))", remaining_text)
    remaining_text = remaining_text[positions.end() :] if positions else remaining_text
    conditions = [rule_condition(each) for each in remaining_text.split(" if it is ") if each]
    all_days = [date(START.year, 1, 1) + n * DAY for n in range(4 * 365 + 1)]  # whole years
    matching = []
    for period, days in groupby(all_days, lambda when: period_number(unit, when)):
        if (period - period_number(unit, START)) % interval:
            continue
        matching_days = [
            when for when in days if when.month in parse_months(within) and all(each(when) for each in conditions)
        ]
        if positions:
            places = {parse_place(each) for each in re.findall(PLACE, positions[1])}
            matching_days = [when for n, when in enumerate(matching_days) if places & {n + 1, n - len(matching_days)}]
        matching += matching_days
    return [when for when in matching if START <= when <= YEARS[-1]]


PARTS = st.fixed_dictionaries(
    {"FREQ": st.sampled_from(["DAILY", "WEEKLY", "MONTHLY", "MONTHLY", "YEARLY", "YEARLY"])},
    optional={
        "INTERVAL": st.sampled_from(["1", "2", "3"]),
        "BYMONTH": lists_of(["1", "3", "4", "12"]),
        "BYMONTHDAY": lists_of(["1", "13", "31", "-1", "-2"]),
        "BYYEARDAY": lists_of(["1", "100", "-1", "-30"]),
        "BYDAY": lists_of(["MO", "FR", "SU", "1MO", "-1FR", "5TU"]) | st.just("MO,TU,WE,TH,FR"),
        "BYSETPOS": lists_of(["1", "2", "-1"], 2),
    },
)


@pytest.mark.slow
@settings(filtering, max_examples=150)
@given(parts=PARTS)
def test_a_rule_is_due_on_the_days_of_its_description(parts):
    rule = ";".join(f"{name}={value}" for name, value in parts.items())
    timetable, text = timetable_and_description(type="rrule", rule=rule, starts="2027-03-31T09:00:00Z")
    slots = takewhile(lambda slot: slot.date() <= YEARS[-1], timetable.upcoming(NOW))
    assert [slot.date() for slot in slots] == rule_days(text), (rule, text)


@pytest.mark.parametrize(
    ("expression", "words"),
    [
        ("0 0 1-31 * 4", "Every day at 00:00"),
        ("0 0 13 * 5", "At 00:00 on the 13th day of the month or on Friday"),
        ("0 0 13 3 1-5", "At 00:00 on the 13th day of the month or on a weekday, in March"),
        ("0 0 */2 * 4", "At 00:00 on every 2nd day from the 1st to the 31st of the month if it is Thursday"),
        ("*/5 9-17 * * 1-5", "Every 5 minutes from 09:00 to 17:59 on weekdays"),
        ("0,7 * * * *", "At minutes 0 and 7 of every hour"),
    ],
)
def test_descriptions_of_cron_expressions(expression, words):
    assert timetable_and_description(type="cron", expression=expression)[1] == words


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        (
            "FREQ=MONTHLY;BYMONTHDAY=31,-1;BYSETPOS=1",
            "Every month on the 1st of these days: day 31 and the last day, at 09:00",
        ),
        ("FREQ=MONTHLY;BYMONTHDAY=13;BYDAY=FR", "Every month on day 13 if it is Friday at 09:00"),
        ("FREQ=MONTHLY;BYDAY=FR", "Every Friday at 09:00"),
    ],
)
def test_descriptions_of_rules_without_a_wrong_warning(rule, words):
    timetable, text = timetable_and_description(type="rrule", rule=rule, starts="2027-03-31T09:00:00Z")
    assert (text, schedules.warnings(timetable, now=NOW)) == (words, [])
