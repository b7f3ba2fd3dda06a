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
        "Date,Reason\n2027-12-24,Eve # since 1998",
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
        ("Mon 24 December 2027 party", "The weekday does not fit"),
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


@pytest.mark.parametrize(
    ("text", "days", "words"),
    [
        ("Holidays 01.01.2027 - 31.12.2027\n24.12.2027 Eve", EVE, "left out with their dates: line 1"),
        ("26 maart 2027\n24 december 2027", EVE, "line 1 “26 maart 2027”"),
        ("2027-12-24\nSee rule 2.516", EVE, "line 2"),
        ("23, 24 December 2027", EVE, "Numbers beside the date"),
        ("Dec 24, 27", EVE, "Two digits were read as a year"),
        ("2027-12-24,2027-12-31", [*EVE, "2027-12-31"], "single days"),
        ("date,is_holiday\n2027-12-23,0\n2027-12-24,1", EVE, "working days were left out: line 2"),
        ("date,state\n2027-12-24,NSW\n2027-12-24,VIC", EVE, "“state” (“NSW”, “VIC”)"),
        ("start,end\n2027-12-24T00:00:00,2027-12-25T00:00:00", [*EVE, "2027-12-25"], "last date was included"),
        ("Results published 2027-12-24\nBreak 2027-12-27 to 2027-12-29", EVE + BREAK, "were read as days"),
        ("Last updated: 2026-11-30\n2027-12-24", EVE, "left out with their dates"),
        ("2027-12-24 → 2 people on call", EVE, "Numbers beside the date"),
        ("date,open\n2027-12-24,yes", EVE, "marks all rows as working days"),
        ("Date,Start Time,End Time\n2027-12-24,2:00,4:00", EVE, "count as whole days"),
        ("2027-12-24 13:00 to 2027-12-24 17:00\n2027-12-27 to 2027-12-29", EVE + BREAK, "count as whole days"),
        ("start,end\n2027-12-27 00:00:00,2027-12-29 00:00:00", BREAK, "last date was included"),
        ("Date,Start Time,End Time\n2027-12-23,12:00 PM,1:00 PM\n2027-12-24,,", EVE, "few hours were left out"),
        ("2027-12-24 补班", EVE, "may be working days"),
        (ics("DTSTART;VALUE=DATE:20271224\nDESCRIPTION:Observance"), EVE, "Observances"),
        (ics("DTSTART;VALUE=DATE:20271224", "DTSTART:soon"), EVE, "Odd events"),
        (ics("DTSTART:20271224", "DTSTART:19600615\nRRULE:FREQ=YEARLY;UNTIL=19900615"), EVE, "before 2000"),
        (ics("DTSTART;VALUE=DATE:20271227\nRRULE:FREQ=DAILY;UNTIL=20271229T120000Z"), BREAK, "lacks 2027-12-30"),
        (ics("DTSTART:20271224\nRRULE:FREQ=WEEKLY;UNTIL=20271230T230000Z"), [*EVE, "2027-12-31"], "local midnight"),
        ("August 1-31, 2027", [f"2027-08-{day:02}" for day in range(1, 32)], "weeks in a row"),
    ],
)
def test_a_doubtful_entry_gets_one_warning(text, days, words):
    [warning] = day_lists.read(text, TODAY).warnings
    assert (read(text), words in warning) == (days, True)


@pytest.mark.parametrize("text", ["Dec 24-31", "December 24, 25, 2027", "February 27-30, 2027"])
def test_a_second_day_is_not_read_as_a_year(text):
    with pytest.raises(errors.Invalid, match="Line 1"):
        read(text)


def test_a_long_closure_above_one_of_its_days_is_no_title():
    found = day_lists.read("2027-01-01 to 2027-12-31 Plant closed\n2027-12-24 Eve", TODAY)
    assert len(found.days) == 365
    assert "If one is a title" in found.warnings[0]


@pytest.mark.parametrize(
    ("zone", "excluded"), [("America/New_York", "20271228T000000Z"), ("Europe/Berlin", "20271227T230000Z")]
)
def test_an_exception_in_utc_is_converted_only_if_it_is_the_start_of_a_repetition(zone, excluded):
    event = f"DTSTART;TZID={zone}:20271227T000000\nDURATION:P1D\nRRULE:FREQ=DAILY;COUNT=3\nEXDATE:{excluded}"
    assert read(ics(event)) == ["2027-12-27", "2027-12-29"]


def test_an_event_may_have_two_rules():
    assert read(ics("DTSTART:20271227\nRRULE:FREQ=DAILY;COUNT=2\nRRULE:FREQ=DAILY;INTERVAL=2;COUNT=2")) == BREAK


def test_a_yearly_range_may_cross_new_year():
    assert read("*-12-31 to *-01-02")[:5] == ["2026-01-01", "2026-01-02", "2026-12-31", "2027-01-01", "2027-01-02"]


MANY = [date.fromordinal(date(2001, 1, 1).toordinal() + number) for number in range(10_001)]


@pytest.mark.parametrize(
    "text",
    [
        "2027-02-30\n" + "\n".join(map(str, MANY)),
        ics(*(f"DTSTART:{day:%Y%m%d}" for day in MANY))[:-20],
        ics(*["DTSTART:20260101\nDTEND:20261231\nRRULE:FREQ=DAILY"] * 5),
    ],
    ids=["before a wrong line is read", "before an incomplete file is parsed", "repetitions of known days"],
)
def test_a_list_past_the_limit_is_refused(text):
    with pytest.raises(errors.Invalid, match="more than 10,000 days"):
        read(text)


def test_lines_that_repeat_days_do_not_reach_the_limit():
    assert len(read("2027-01-01 to 2027-12-31\n" * 40)) == 365


def test_a_few_days_may_be_repeated_by_many_events():
    fridays, past = "DTSTART:20260102\nRRULE:FREQ=WEEKLY", "DTSTART:20200102\nRRULE:FREQ=DAILY;COUNT=700"
    assert read(ics(*[fridays, past] * 20)) == read(ics(fridays))


@pytest.mark.parametrize(("header", "joint"), [("", " to "), ("start,end", ",")])
def test_a_range_that_crosses_the_limit_is_found_before_the_lines_are_read(header, joint):
    lines = [header, "2027-02-30", *map(str, MANY[:9_990]), f"2040-01-01{joint}2040-01-"]
    with pytest.raises(errors.Invalid, match="more than 10,000 days"):
        read("\n".join(lines) + "11")
    with pytest.raises(errors.Invalid, match="Line 2"):
        read("\n".join(lines) + "10")


def test_a_long_list_reads_a_repeated_line_once_and_keeps_the_numbers_of_others():
    found = day_lists.read("2027-12-27 to 2027-12-29\nNote\n" * 10_000 + "End", TODAY)
    assert len(found.days) == 3
    assert found.warnings[0].endswith("line 2 “Note”, line 20001 “End”.")


@pytest.mark.parametrize(
    "text",
    [
        *("2027-07-04 July 4th", "2027-07-05,July 4th (observed)", "2027-05-01 May 1st"),
        *("2027-11-11 Armistice 1918", "2027-03-31 Q1 close", "2027-03-11 Eid Day 2", "2027-06-01 25th anniversary"),
        "Sr. No,Date,Holiday\n1,2027-01-26,Republic Day\n2.0,2027-03-22,Holi",
        "date,country,name\n2027-12-24,US,Eve\n2027-12-31,US,Eve",
    ],
)
def test_ordinary_names_and_columns_cause_no_warning(text):
    assert day_lists.read(text, TODAY).warnings == []


@pytest.mark.parametrize(
    "text",
    [
        *("2027-12-24 to Dec 31st", "2027-12-24 Closed for 3 days", "2027-07-01 until July 4th"),
        *("2027-07-01 - July 4th", "2027-12-24 and 27th too", "23rd, 24th December 2027", "2027-12-24 Friday 31"),
        "date,state\n2027-12-24,BY\n2027-12-31,",
        "date,days\n2027-12-20,3\n2027-12-27,3",
    ],
)
def test_numbers_and_columns_that_may_change_the_days_cause_a_warning(text):
    assert day_lists.read(text, TODAY).warnings


@pytest.mark.parametrize(("starts", "ends"), [(11, 11), (11, 12), (12, 11)])
def test_midnights_of_new_zealand_in_utc_give_the_local_days(starts, ends):
    text = ics(f"DTSTART:20271226T{starts}0000Z\nDTEND:20271229T{ends}0000Z")
    assert read(text) == BREAK
    assert "New Zealand" in day_lists.read(text, TODAY).warnings[0]
