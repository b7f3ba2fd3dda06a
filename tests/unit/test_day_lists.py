"""Lists of days as people type them, and as spreadsheets and calendar programs save them."""

from datetime import date

import pytest

from app import errors
from app.schedules import day_lists

TODAY = date(2026, 12, 1)
EVE, BREAK = ["2027-12-24"], ["2027-12-27", "2027-12-28", "2027-12-29"]


def read(text, order=None):
    return sorted(map(str, day_lists.read(text, TODAY, order).days))


def ics(*events):
    body = "".join(f"BEGIN:VEVENT\nUID:1\nSUMMARY:Break\n{event}\nEND:VEVENT\n" for event in events)
    return f"BEGIN:VCALENDAR\nVERSION:2.0\n{body}END:VCALENDAR\n".replace("\n", "\r\n")


@pytest.mark.parametrize(
    "text",
    [
        *("2027-12-24", "2027/12/24", "2027.12.24", "20271224", "24.12.2027", "24.12.27", "2027年12月24日"),
        *("12/24/2027", "24/12/2027", "24-Dec-27", "24th December 2027", "Friday, December 24, 2027", "24. Dez. 2027"),
        *("2027-12-24 00:00:00", "2027-12-24T00:00:00Z", "2027\u201312\u201324", "\ufeff2027-12-24\xa0"),
        "- 2027-12-24  # instead of 2027-12-23",
        "Christmas Eve: 2027-12-24",
        "2027-12-24 - 2nd day off",
        "Closed days 2027\n\nDate,Reason\n2027-12-24,Office closed\n,\n",
        'sep=;\nName;Datum\n"Heiligabend; frei\nab 2027";24.12.2027',
        "Holiday\tDay\tDate\nChristmas Eve\tFriday\t12/24/27",
        "date,reason\n46745,Bridge day",
        "Date,Reason\nDecember 24, 2027,Christmas Eve",
        ics("DTSTART;VALUE=DATE:20271224"),
        ics("DTSTART;VALUE=DATE:20271224\nDTEND;VALUE=DATE:20271224"),
        ics("DTSTART:20271223T230000Z\nDTEND:20271224T230000Z"),
        ics("DTSTART;TZID=Europe/Berlin:20271224T000000\nDTEND;TZID=Europe/Berlin:20271224T235900"),
    ],
)
def test_a_day_is_read_without_a_warning(text):
    assert (read(text), day_lists.read(text, TODAY).warnings) == (EVE, [])


@pytest.mark.parametrize(
    "text",
    [
        *("2027-12-27..2027-12-29", "27.12.2027 \u2013 29.12.2027 Break", "Mon 27 Dec 2027 to Wed 29 Dec 2027"),
        *("2027-12-27, 2027-12-28; 2027-12-29", '["2027-12-27", "2027-12-28", "2027-12-29"]'),
        "name,start_date,end_date\nBreak,2027-12-27,2027-12-28\nDay,2027-12-29,",
        "Subject,Start Date,Start Time,End Date,End Time\nBreak,12/27/2027,12:00:00 AM,12/30/2027,12:00:00 AM",
        ics("DTSTART;VALUE=DATE:20271227\nDTEND;VALUE=DATE:20271230"),
        ics("DTSTART;VALUE=DATE:20271227\nDURATION:P3D"),
        ics("DTSTART;VALUE=DATE:20271227\nRRULE:FREQ=DAILY;COUNT=4\nEXDATE;VALUE=DATE:20271230"),
        ics(
            "DTSTART;VALUE=DATE:20271226\nRRULE:FREQ=DAILY;UNTIL=20271228",
            "RECURRENCE-ID;VALUE=DATE:20271226\nDTSTART;VALUE=DATE:20271229",
        ),
    ],
)
def test_several_days_are_read(text):
    assert read(text) == BREAK


@pytest.mark.parametrize(
    "text", ["*-12-24", ics("DTSTART;VALUE=DATE:19700101\nRRULE:FREQ=YEARLY;BYMONTH=12;BYMONTHDAY=24")]
)
def test_a_yearly_day_is_listed_for_ten_more_years(text):
    assert read(text) == [f"{year}-12-24" for year in range(2026, 2037)]


def test_a_column_with_the_last_change_is_no_end_of_a_range():
    assert read("date,lastModified\n2027-12-24,2027-12-30") == EVE


def test_the_order_of_day_and_month_is_proven_or_given():
    assert read("01/02/2027\n12/24/2027") == ["2027-01-02", *EVE]
    assert read("01/02/2027\n24/12/2027") == ["2027-02-01", *EVE]
    assert read("01/02/2027", "day-first") == ["2027-02-01"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("2027-12-24 (instead of 2027-12-25)", "Only the first date"),
        ("2027-12-24\nChristmas Day", "line 2 “Christmas Day”"),
        ("1955/1/1\n2027/12/24", "Days before 2000"),
        ("date,changed\n2027-12-24,2026-01-01", "columns with dates were left out: “changed”"),
        ("Exported,2026-11-30\nDate,Reason\n2027-12-24,Eve", "above the header"),
        ("Date,Reason\n2027-12-24,Eve\nExported on 2026-11-30", "line 3"),
        (ics("DTSTART;VALUE=DATE:20271224", "DTSTART:20271223T120000Z\nDTEND:20271223T130000Z"), "shorter than a day"),
        (ics("DTSTART;VALUE=DATE:20271224", "DTSTART;VALUE=DATE:20271223\nSTATUS:CANCELLED"), "Cancelled"),
    ],
)
def test_a_warning_names_what_is_left_out(text, words):
    [warning] = day_lists.read(text, TODAY).warnings
    assert (read(text), words in warning) == (EVE, True)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("2027-12-24\n2027-02-30 Party", "Line 2 “2027-02-30 Party”: this date does not exist"),
        ("01/02/2027", "either way round"),
        ("24.12.\n2027-12-31", "no whole date"),
        ("Dec 25,Christmas Day\n2027-12-31,Party", "no whole date"),
        ("2027-12-31\nDec 24", "no whole date"),
        ("27-29 December 2027", "two whole dates"),
        ("27.12. - 29.12.2027", "two whole dates"),
        ("2027-12-27 - 29", "two whole dates"),
        ("2027-12-27,2027-12-29,Break", "single days or a range"),
        ("2027-12-29 to 2027-12-27", "must end within a year"),
        ("2207-12-24", "years 2000 to 2099"),
        ("2027-12-23T23:00:00Z", "another local day"),
        ('Date,Reason\n2027-12-24,"Eve\n2027-12-31,Party', "quotation mark"),
        ("tomorrow", "“tomorrow”"),
        (ics("DTSTART:soon"), "Event “Break” has no valid start"),
        (ics("DTSTART;VALUE=DATE:20271224\nRRULE:FREQ=DAILY;BYMONTH=2;BYMONTHDAY=30"), "repetition"),
        (ics("DTSTART;VALUE=DATE:20271224")[:-20], "incomplete"),
    ],
)
def test_an_error_names_the_place_and_the_fix(text, words):
    with pytest.raises(errors.Invalid) as caught:
        read(text)
    assert words in caught.value.message
