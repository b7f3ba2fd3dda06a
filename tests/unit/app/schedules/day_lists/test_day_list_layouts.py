"""Random days in many layouts are read exactly, or refused."""

import random
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from app import errors
from app.schedules import day_lists

TODAY = date(2026, 12, 1)
DAY = timedelta(days=1)
DUTCH = "januari februari maart april mei juni juli augustus september oktober november december"
FORMATS = ("%Y-%m-%d", "%d.%m.%Y", "%d.%m.%y", "%B %d, %Y", "%d %b %Y", "%A, %B %d, %Y")
TITLES = ("Holidays 01.01.2027 - 31.12.2027", "2027-01-01 to 2027-03-31 Closures", "Updated 2026-11-30", "Plan 7")
NOTES = ("See rule 2.516", "Approved on 3 November 2026", "Ask in room 12", "As of 2026-10-01")
SUFFIXES = (" (instead of 2027-06-30)", " 10 am", ", 12 people", " *")


def random_ranges(rng):
    firsts = [date(2027, month, rng.randint(1, 20)) for month in sorted(rng.sample(range(1, 13), rng.randint(1, 5)))]
    return [(first, first + rng.choice([0, 0, 1, 3, 7]) * DAY) for first in firsts]


def days_of(ranges):
    return [first + number * DAY for first, last in ranges for number in range((last - first).days + 1)]


def short_ranges(_rng, ranges):
    return [f"{first:%B} {first.day}-{last.day}, 2027 Break" for first, last in ranges]


def numbered(rng, ranges):
    form, mark = rng.choice(FORMATS), rng.choice(".)")
    return [f"{number}{mark} {day:{form}}" for number, day in enumerate(days_of(ranges), 1)]


def two_columns(rng, ranges):
    header, form = rng.choice(["Closed from;Closed until", "Début;Fin", "start;end"]), rng.choice(FORMATS)
    return [header, *(f"{first:{form}};{last:{form}}" for first, last in ranges)]


def titled(rng, ranges):
    joint, form = rng.choice([" → ", " - ", " to ", ".."]), rng.choice(FORMATS)
    return ["Holidays 2027", *(f"{first:{form}}{joint}{last:{form}} Break" for first, last in ranges)]


def flags(rng, ranges):
    name, yes, no = rng.choice([("is_holiday", 1, 0), ("是否放假", 2, 0), ("open", "no", "yes"), ("vrij", "j", "n")])
    rows = [f"{day},{yes}" for day in days_of(ranges)] + [f"{last + DAY},{no}" for _, last in ranges]
    return [f"date,{name}", *sorted(rows)]


def midnights(rng, ranges):
    shift = rng.randint(0, 1) * DAY
    return ["title,start,end", *(f"Break,{first}T00:00:00,{last + shift}T00:00:00" for first, last in ranges)]


def dutch(_rng, ranges):
    return [f"{day.day} {DUTCH.split()[day.month - 1]} 2027 Vrij" for day in days_of(ranges)]


def event(first, *fields):
    return "\n".join(["BEGIN:VEVENT", f"DTSTART;VALUE=DATE:{first:%Y%m%d}", *fields, "END:VEVENT"])


def rules_until_midnight(rng, ranges):
    zone = ZoneInfo(rng.choice(["Europe/Berlin", "America/New_York", "Pacific/Auckland"]))
    return [
        f"BEGIN:VEVENT\nDTSTART;TZID={zone}:{first:%Y%m%d}T000000\nDURATION:P1D\n"
        f"RRULE:FREQ=DAILY;UNTIL={datetime.combine(last, time(), zone).astimezone(UTC):%Y%m%dT%H%M%SZ}\nEND:VEVENT"
        for first, last in ranges
    ]


def empty_rules(_rng, ranges):
    return [event(first, f"DTEND;VALUE=DATE:{last + DAY:%Y%m%d}", "RRULE:") for first, last in ranges]


def odd_events(rng, ranges):
    odd = [
        event(date(2027, 3, 30), "DESCRIPTION:Observance"),
        event(date(1960, 6, 15), "RRULE:FREQ=YEARLY;UNTIL=19900615"),
        event(date(2027, 1, 1), "DURATION:P400D"),
    ]
    return [*empty_rules(rng, ranges), rng.choice(odd)]


CLEAN = [short_ranges, numbered, two_columns, titled, rules_until_midnight, empty_rules]


@pytest.mark.parametrize(
    "line", ["1.-3.11.2027", "1. bis 3.11.2027", "1./2.11.2027", "1 - 3.11.2027", "1. und 2.5.2027"]
)
def test_the_first_day_of_a_short_range_is_not_taken_for_a_numbering(line):
    with pytest.raises(errors.Invalid, match="two whole dates"):
        day_lists.read(line, TODAY)


@pytest.mark.parametrize("layout", CLEAN)
def test_a_clean_list_is_read_exactly(layout):
    for seed in range(40):
        rng = random.Random(seed)
        ranges = random_ranges(rng)
        text = "\n".join(layout(rng, ranges))
        found = day_lists.read(text, TODAY)
        assert sorted(found.days) == days_of(ranges), text


@pytest.mark.parametrize("layout", [*CLEAN, flags, midnights, dutch, odd_events])
def test_a_list_with_titles_and_notes_is_never_misread(layout):
    accepted = 0
    for seed in range(100):
        rng = random.Random(seed)
        ranges = random_ranges(rng)
        lines = layout(rng, ranges)
        if "VEVENT" not in lines[0]:
            if rng.random() < 0.2:
                lines = [f"{number}. {line}" for number, line in enumerate(lines, rng.choice([1, 11]))]
            if rng.random() < 0.3:
                lines[rng.randrange(len(lines))] += rng.choice(SUFFIXES)
            if rng.random() < 0.3:
                lines.insert(rng.randint(0, len(lines)), rng.choice(NOTES))
        if rng.random() < 0.3:
            lines.insert(0, rng.choice(TITLES))
        try:
            found = day_lists.read("\n".join(lines), TODAY)
        except errors.Invalid:
            continue
        accepted += 1
        assert sorted(found.days) == days_of(ranges), lines
    assert accepted > 10 or layout is dutch


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("Plant 2 holidays\n2027-12-24", 1),
        ("3M holidays 2027\n2027-12-24", 1),
        ("Closed days (v1.2)\n2027-12-24", 1),
        ("06.01.2027 Heilige 3 Könige", 1),
        ("2027-12-24 banks are not open", 1),
        (",date,name\n0,2027-12-24,Eve\n1,2027-12-25,Day", 2),
        ("2027-01-01 New Year\n2027-07-01 to 2027-07-31 Summer break\n2027-07-05 Founding Day", 32),
        ("Holiday,Date\nIndependence Day (observed for July 4),2027-07-05", 1),
        ("Date,Name,Note\n2027-12-24,Christmas (observed),moved from 2027-12-25", 1),
        ("2027-12-24\n\nDates may change.", 1),
    ],
)
def test_an_ordinary_list_is_read(text, count):
    assert len(day_lists.read(text, TODAY).days) == count


@pytest.mark.parametrize(
    "text",
    [
        "2027-12-24\n\nEaster Monday",
        "2027-12-24\n\nAll of August 2027",
        "name,date\nEaster 2027,\nEve,2027-12-24\nWhitsun 2027,\nDay,2027-12-25",
        "Holidays 24.12.\n2027-12-25",
    ],
)
def test_a_line_that_may_be_a_day_without_its_date_is_refused(text):
    with pytest.raises(errors.Invalid, match="Line"):
        day_lists.read(text, TODAY)
