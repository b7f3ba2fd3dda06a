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
        "Holiday,Day,Date\nEve,Friday,December 24, 2027",
        "Name,Date\nEve,Friday, December 24, 2027",
        *("1, 2027-12-24, Eve", "Holiday,Date,Days\nEve,2027-12-24,Friday"),
        "2027-12-24 Office closed, reopens on Monday",
        "Date,Name\n2027-12-24,A\n2027-12-24,B",
        "date,is_holiday\n46744.0,0.0\n46745.0,1.0",
        "Date,Reason\nDecember 24, 2027,Christmas Eve",
        *("1955/1/1\n2027/12/24", "Plant 2 closures\nDate,Reason\n2027-12-24,Store 12 closed\n\nSubject to change,"),
        *("# Exported: 2026-11-30\n#,Date,Name\n1,2027-12-24,Eve", "Когда;Что\n24.12.2027;Сочельник"),
        *("| Date | Name |\n|---|---|\n| 2027-12-24 | Eve |", "Closed days, Berlin office\nDec 24, 2027 Eve"),
        *("date,is_holiday\n2027-12-23,0\n2027-12-24,1", "date,open\n2027-12-23,yes\n2027-12-24,no"),
        *("date,staff,type\n2027-12-24,12,Public\n2027-12-24,3,Company", "date,lastModified\n2027-12-24,2027-12-30"),
        *("Date,Name\n2027,\n2027-12-24,Eve\nDate,Name\nHolidays 2028,", "Date\n2027-12-24", ",date\n0,2027-12-24"),
        *('"2027-12-24","Eve"', "2027-12-24;Eve;\n;;", "Eve,2027-12-24\nStocktaking,2027-12-24"),
        ics("DTSTART;VALUE=DATE:20271224", "DTSTART:20271223T120000Z\nDTEND:20271223T130000Z"),
        ics("DTSTART;VALUE=DATE:20271224", "DTSTART;VALUE=DATE:20271223\nSTATUS:CANCELLED"),
        ics("DTSTART:20271224", "DTSTART:19600615\nRRULE:FREQ=YEARLY;UNTIL=19900615"),
        ics("DTSTART:20271217\nRRULE:FREQ=WEEKLY;UNTIL=20271223T230000Z\nEXDATE:20271217"),
        ics("DTSTART;VALUE=DATE:20271224"),
        ics("DTSTART;VALUE=DATE:20271224\nDTEND;VALUE=DATE:20271224"),
        ics("DTSTART:20271223T230000Z\nDTEND:20271224T230000Z"),
        ics("DTSTART;TZID=Europe/Berlin:20271224T000000\nDTEND;TZID=Europe/Berlin:20271224T235900"),
    ],
)
def test_a_day_is_read(text):
    assert read(text) == EVE


@pytest.mark.parametrize(
    "text",
    [
        *("2027-12-27..2027-12-29", "27.12.2027 \u2013 29.12.2027 Break", "Mon 27 Dec 2027 to Wed 29 Dec 2027"),
        *("2027-12-27, 2027-12-28; 2027-12-29", '["2027-12-27", "2027-12-28", "2027-12-29"]'),
        "2027-12-27 to 2027-12-29 Winter break\n2027-12-28 Party",
        "start,end\n2027-12-27 00:00:00,2027-12-28 00:00:00\n2027-12-29 00:00:00,2027-12-29 00:00:00",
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


def test_the_order_of_day_and_month_is_proven_or_given():
    assert read("01/02/2027\n12/24/2027") == ["2027-01-02", *EVE]
    assert read("01/02/2027\n24/12/2027") == ["2027-02-01", *EVE]
    assert read("01/02/2027", "day-first") == ["2027-02-01"]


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
        ("2027-12-23T23:00:00Z", "only whole days"),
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
    ("text", "line", "fix"),
    [
        ("Results published 2027-12-24", 1, "put # before"),
        ("Results published 2027-12-24\nBreak 2027-12-27 to 2027-12-29", 1, "put # before"),
        ("2027-05-07\nBoard meets 2027-12-24", 2, "put # before"),
        ("Holidays 01.01.2027 - 31.12.2027\n24.12.2027 Eve", 1, "put # before"),
        ("2027-01-01 to 2027-12-31 Plant closed\n2027-12-24 Eve", 1, "put # before"),
        ("Exported,2026-11-30\nDate,Reason\n2027-12-24,Eve", 1, "put # before"),
        ("Date,Reason\n2027-12-24,Eve\nExported on 2026-11-30", 3, "put # before"),
        ("2027-12-24\nChristmas Day", 2, "no whole date"),
        *((f"2027-12-24\n{line}", 2, "no whole date") for line in ("2027-1231", "August 2027", "Easter 2027")),
        *((f"2027-12-24\n\n{title}\n2027-12-27", 3, "working days") for title in ("Open days", "Working days 2027")),
        ("Date,Reason\n,Party\n2027-12-24,Eve", 2, "no whole date"),
        ("Year,Date,Name\n2027,2027-12-24,Eve\n2027,,Party", 3, "no whole date"),
        ("start,end\n2027-12-24,2027-12-24\n\n,2027-12-31", 4, "no whole date"),
        ("26 maart 2027\n24 december 2027", 1, "no whole date"),
        ("2027-12-24 (instead of 2027-12-25)", 1, "one per line"),
        ("2027-12-24,2027-12-31", 1, "one per line"),
        ("24.12.2027 / 31.12.2027", 1, "one per line"),
        ("Mon 24 December 2027 party", 1, "is a Friday"),
        ("Dec 24, 27", 1, "no whole date"),
        *((text, 1, "further days") for text in ("23, 24 December 2027", "2027-12-24 Closed for 3 days")),
        *((text, 1, "further days") for text in ("2027-07-01 - July 4th", "2027-12-24 and 27th too")),
        ("date,note\n2027-12-24,until Dec 31", 2, "further days"),
        ("date,note\n2027-12-24,for 3 days", 2, "further days"),
        ("2027-12-24 补班", 1, "working day"),
        ("date,type\n2027-12-24,Holiday\n2027-02-14,Observance", 3, "working day"),
        ("date,holiday\n2027-12-24,Eve\n2027-12-23,No", 2, "“holiday”"),
        ("date,closed\n2027-12-24,yes\n2027-12-23,", 3, "yes or no"),
        ("date,state\n2027-12-24,NSW\n2027-12-31,VIC", 1, "“state”"),
        ("date,vrij\n2027-12-24,j\n2027-12-23,n", 1, "“vrij”"),
        ("date,days\n2027-12-20,3\n2027-12-27,3", 1, "“days”"),
        ("date,observed\n2027-12-25,2027-12-27", 1, "both have dates"),
        ("start,end\n2027-12-24,TBD", 2, "the end is no date"),
        ("start,end\n2027-12-24T00:00:00,2027-12-25T00:00:00", 2, "without a time"),
        ("Date,Start Time,End Time\n2027-12-23,12:00 PM,1:00 PM\n2027-12-24,,", 2, "whole days"),
        ("2027-12-24 13:00 to 2027-12-24 17:00", 1, "whole days"),
    ],
)
def test_a_line_with_two_readings_is_refused(text, line, fix):
    with pytest.raises(errors.Invalid, match=f"^Line {line} .*{fix}"):
        read(f"{text}\n")


@pytest.mark.parametrize(
    ("event", "fix"),
    [
        ("DTSTART:soon", "no valid start"),
        ("DTSTART;VALUE=DATE:20270214\nDESCRIPTION:Observance", "working day"),
        ("DTSTART:20271223T080000Z\nDTEND:20271223T170000Z", "all-day event"),
        ("DTSTART:20271226T110000Z\nDTEND:20271229T110000Z", "all-day event"),
        ("DTSTART;VALUE=DATE:20271227\nRRULE:FREQ=DAILY;UNTIL=20271229T120000Z", "2027-12-29 or 2027-12-30"),
        ("DTSTART:20271227\nRRULE:FREQ=DAILY;COUNT=3\nEXRULE:FREQ=WEEKLY", "single events"),
    ],
)
def test_an_event_with_two_readings_is_refused(event, fix):
    with pytest.raises(errors.Invalid, match=f"^Event “Break”.*{fix}"):
        read(ics("DTSTART;VALUE=DATE:20271224", event))


@pytest.mark.parametrize("text", ["date,open\n2027-12-24,yes", ics("DTSTART:20271224\nSTATUS:CANCELLED"), "1999-12-24"])
def test_a_list_without_a_closed_day_is_refused(text):
    with pytest.raises(errors.Invalid, match="No day was found"):
        read(text)


@pytest.mark.parametrize(
    ("year", "repetition"),
    [
        *((year, "RRULE:FREQ=YEARLY") for year in (1990, 2020, 2025)),
        (2024, "RRULE:FREQ=YEARLY;COUNT=2"),
        (2024, "RRULE:FREQ=YEARLY;UNTIL=20251230"),
        (2025, "RRULE:FREQ=YEARLY;BYMONTH=6"),
    ],
)
def test_a_yearly_event_over_new_year_closes_its_days_in_january(year, repetition):
    days = read(ics(f"DTSTART;VALUE=DATE:{year}1230\nDTEND;VALUE=DATE:{year + 1}0103\n{repetition}"))
    assert [day for day in days if day.startswith("2026-01")] == ["2026-01-01", "2026-01-02"]


def test_a_season_that_began_last_year_is_closed_to_its_end():
    days = read(ics("DTSTART;VALUE=DATE:20251101\nDTEND;VALUE=DATE:20260301\nRRULE:FREQ=YEARLY"))
    assert ("2026-02-28" in days, "2026-03-01" in days) == (True, False)


@pytest.mark.parametrize("text", ["Dec 24-31", "December 24, 25, 2027", "February 27-30, 2027"])
def test_a_second_day_is_not_read_as_a_year(text):
    with pytest.raises(errors.Invalid, match="Line 1"):
        read(f"{text}\n")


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
        "\n".join(map(str, MANY)),
        ics(*(f"DTSTART:{day:%Y%m%d}" for day in MANY))[:-20],
        ics(*["DTSTART:20260101\nDTEND:20261231\nRRULE:FREQ=DAILY"] * 5),
    ],
    ids=["lines", "before an incomplete file is parsed", "repetitions of known days"],
)
def test_a_list_past_the_limit_is_refused(text):
    with pytest.raises(errors.Invalid, match="more than 10,000 days"):
        read(text)


def test_lines_that_repeat_days_do_not_reach_the_limit():
    assert len(read("2027-01-01 to 2027-12-31\n" * 40)) == 365


def test_a_few_days_may_be_repeated_by_many_events():
    fridays, past = "DTSTART:20260102\nRRULE:FREQ=WEEKLY", "DTSTART:20200102\nRRULE:FREQ=DAILY;COUNT=700"
    assert read(ics(*[fridays, past] * 20)) == read(ics(fridays))


def test_a_long_list_keeps_the_numbers_of_its_lines():
    with pytest.raises(errors.Invalid, match="Line 20001 “End”"):
        read("2027-12-27 to 2027-12-29\n" * 20_000 + "End")


@pytest.mark.parametrize(
    "text",
    [
        *("2027-07-04 July 4th", "2027-07-05,July 4th (observed)", "2027-05-01 May 1st"),
        *("2027-11-11 Armistice 1918", "2027-03-31 Q1 close", "2027-03-11 Eid Day 2", "2027-06-01 25th anniversary"),
        "Sr. No,Date,Holiday\n1,2027-01-26,Republic Day\n2.0,2027-03-22,Holi",
        "date,country,name\n2027-12-24,US,Eve\n2027-12-31,US,Eve",
    ],
)
def test_ordinary_names_and_columns_are_accepted(text):
    assert read(text)
