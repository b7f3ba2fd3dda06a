"""Describes schedules in plain English. A property test parses the descriptions and compares them with the slots."""

import calendar
import itertools
from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim

from app.enums import OnClosed
from app.schedules import definitions, timezones
from app.schedules.recurrence import cron, rrule, rrule_parser

_UNITS = (("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1))
_NOUNS = {
    "YEARLY": "year",
    "MONTHLY": "month",
    "WEEKLY": "week",
    "DAILY": "day",
    "HOURLY": "hour",
    "MINUTELY": "minute",
    "SECONDLY": "second",
}
_WORKING_DAYS = frozenset(range(5))
_FULL_WEEK = frozenset(range(7))
_MANY_TIMES = 4
_HOURS = 24
_MONTHS = 12
_LONGEST_MONTH = 31
_ORDINALS = {1: "first", 2: "second", 3: "third", 4: "fourth", 5: "fifth", CronSim.LAST: "last"}


def describe(schedule: definitions.Schedule, *, reader_zone: str | None = "UTC") -> str:  # noqa: PLR0911 - by type
    """Return a description such as `Every weekday at 09:00, Europe/Paris time`. It omits the reader's zone."""
    match schedule:
        case definitions.Now():
            return "Once, immediately"
        case definitions.Once():
            return f"Once, on {format_minute(schedule.at)} UTC"
        case definitions.Manual():
            return "Manual"
        case definitions.After():
            return f"After {schedule.task} has {schedule.on}"
        case definitions.Interval():
            return _describe_interval(schedule.every) + (", from the end of each run" if schedule.from_end else "")
        case definitions.Cron():
            first, *others = map(_describe_cron, schedule.expressions)
            text = first + "".join(f"; also {other[0].lower()}{other[1:]}" for other in others)
            text = _describe_working_day(schedule) or text + _calendar_suffix(schedule)
            return text + _zone_suffix(schedule.timezone, reader_zone)
        case definitions.Rrule():
            text = _describe_rule(schedule)
            return text + _calendar_suffix(schedule) + _zone_suffix(schedule.timezone, reader_zone)


def format_minute(instant: datetime) -> str:
    return f"{instant:%Y-%m-%d %H:%M}" + (f":{instant:%S}" if instant.second else "")


def join_words(words: Iterable[str], conjunction: str = "and") -> str:
    *head, last = words
    return f"{', '.join(head)} {conjunction} {last}" if head else last


def ordinal(number: int) -> str:
    """Return `1st` for 1, `last` for -1, and `2nd to last` for -2."""
    if number < 0:
        return "last" if number == -1 else f"{ordinal(-number)} to last"
    teen = number % 100 in (11, 12, 13)
    return f"{number}{'th' if teen else {1: 'st', 2: 'nd', 3: 'rd'}.get(number % 10, 'th')}"


def _describe_working_day(schedule: definitions.Cron) -> str:
    """Describe a schedule with `working_day` whose own days say nothing. Return an empty text for any other."""
    if not schedule.working_day or schedule.also:
        return ""
    minute, hour, day, month, weekday = cron.normalize(schedule.expression).split()
    if day.upper() not in {"*", "1", "L"} or weekday != "*":
        return ""
    text = _describe_cron(f"{minute} {hour} 1 {month} *", f"the {ordinal(schedule.working_day)} working day")
    return f"{text} in {schedule.calendar}"


def _calendar_suffix(schedule: definitions.Cron | definitions.Rrule) -> str:
    if schedule.calendar is None:
        return ""
    if schedule.working_day:
        return f", moved to the month's {ordinal(schedule.working_day)} working day in {schedule.calendar}"
    if schedule.on_closed == OnClosed.SKIP:
        return f", only on working days of {schedule.calendar}"
    return f", or on the {schedule.on_closed} working day of {schedule.calendar}"


def _zone_suffix(timezone: str, reader_zone: str | None) -> str:
    if timezone == reader_zone:
        return ""
    return ", UTC" if timezone == "UTC" else f", {timezone} time"


def _describe_interval(span: timedelta) -> str:
    seconds = span / timezones.SECOND
    if seconds.is_integer():
        noun, size = next(unit for unit in _UNITS if seconds % unit[1] == 0)
        return _every_units(int(seconds) // size, noun)
    return f"Every {seconds:.3f}".rstrip("0") + " seconds"


def _every_units(number: int, noun: str) -> str:
    return f"Every {noun}" if number == 1 else f"Every {number:,} {noun}s"


def _describe_cron(expression: str, days: str = "") -> str:
    """Describe a cron expression by the values that it matches, not by its spelling. `days` replaces its own."""
    fields = cron.parse(expression)
    weekdays, numbered_weekdays = _cron_weekdays(fields)
    times = _clock_times(fields.hours, fields.minutes)
    interval = _regular_interval(
        fields.minutes, fields.hours, is_stepped=cron.normalize(expression).split()[1].startswith("*")
    )
    days = days or _cron_days(fields.days)
    if not fields.day_and and (not days or weekdays == _FULL_WEEK):  # one match is enough, and one field always matches
        days, weekdays, numbered_weekdays = "", _FULL_WEEK, ()
    months = (
        join_words(calendar.month_name[month] for month in sorted(fields.months))
        if len(fields.months) < _MONTHS
        else ""
    )
    if times and not interval and not days and not numbered_weekdays:
        return f"{_each_weekday(weekdays)} at {times}" + (f" in {months}" if months else "")
    when = interval or (f"At {times}" if times else _many_times(sorted(fields.minutes), sorted(fields.hours)))
    return when + _describe_days(days, weekdays, numbered_weekdays, months, either=not fields.day_and)


def _describe_days(
    days: str, weekly_days: frozenset[int], numbered_weekdays: Sequence[str], months: str, *, either: bool
) -> str:
    """Describe the days of a cron expression: days of the month, weekdays, or both."""
    is_weekday = weekly_days == _WORKING_DAYS and not numbered_weekdays
    if weekly_days == _FULL_WEEK:
        weekdays = []
    elif is_weekday:
        weekdays = ["weekdays"]
    else:
        names = [calendar.day_name[day] for day in sorted(weekly_days)]
        weekdays = [*names, *numbered_weekdays]
    if days and not weekdays:
        return f" on {days} of {months or 'every month'}"
    if not months:
        in_months = ""
    elif days:
        in_months = f", in {months}"
    else:
        in_months = f" in {months}"
    if not days:
        return (f" on {join_words(weekdays)}" if weekdays else "") + in_months
    options = "a weekday" if is_weekday else join_words(weekdays, "or")
    return f" on {days} of the month {'or on' if either else 'if it is'} {options}{in_months}"


def _cron_weekdays(fields: CronSim) -> tuple[frozenset[int], Sequence[str]]:
    """Return the weekdays that match in every week, and texts for the weekdays that match in one week of the month.

    Monday is 0. An example of a text is `the first Monday of the month`.
    """
    # cronsim counts from Sunday, as 0 and as 7; Python from Monday
    weekly = frozenset((day - 1) % 7 for day in fields.weekdays if isinstance(day, int))
    numbered = {((day[0] - 1) % 7, day[1]) for day in fields.weekdays if isinstance(day, tuple)}
    ordered = sorted(((number, day) for day, number in numbered if day not in weekly), key=_order_in_month)
    return weekly, [f"the {_ORDINALS[number]} {calendar.day_name[day]} of the month" for number, day in ordered]


def _order_in_month(each: tuple[int, int]) -> tuple[bool, tuple[int, int]]:
    return each[0] < 0, each


def _cron_days(days: Collection[int]) -> str:
    """Describe days of the month, such as `the 1st and 10th to 20th day`. Return an empty text for all days."""
    numbers = sorted(day for day in days if day > 0)
    if len(numbers) == _LONGEST_MONTH:
        return ""
    gaps = {after - before for before, after in itertools.pairwise(numbers)}
    if len(numbers) > _MANY_TIMES and len(gaps) == 1 and gaps != {1}:
        texts = [f"every {ordinal(*gaps)} day from the {ordinal(numbers[0])} to the {ordinal(numbers[-1])}"]
    else:
        texts = [f"the {join_words(_group_consecutive(numbers, ordinal))} day"] if numbers else []
    if CronSim.LAST in days:
        texts.append("the last day")
    if CronSim.LAST_WEEKDAY in days:
        texts.append("the last weekday")
    return join_words(texts)


def _group_consecutive(numbers: Sequence[int], format_number: Callable[[int], str] = str) -> list[str]:
    """Return ascending numbers as texts. Three or more consecutive numbers become a range, such as `5 to 9`."""
    groups: list[list[int]] = []
    for number in numbers:
        if groups and number == groups[-1][-1] + 1:
            groups[-1].append(number)
        else:
            groups.append([number])
    texts: list[str] = []
    for group in groups:
        is_range = len(group) > 2  # noqa: PLR2004 - as documented
        texts += [f"{format_number(group[0])} to {format_number(group[-1])}"] if is_range else map(format_number, group)
    return texts


def _regular_interval(minutes: Collection[int], hours: Collection[int], *, is_stepped: bool) -> str | None:
    """Return a text such as `Every 5 minutes` if all gaps between the times are equal, or None."""
    if len(hours) == _HOURS and (step := _even_step(minutes, 60)):
        return "Every hour" if step == 60 else _every_units(step, "minute")  # noqa: PLR2004 - minutes
    if is_stepped and set(minutes) == {0} and (step := _even_step(hours, _HOURS)) and step < _HOURS:
        return _every_units(step, "hour")
    return None


def _even_step(values: Collection[int], full: int) -> int | None:
    """Return the gap between the values if they start at 0 and divide `full` evenly, or None."""
    step = full // len(values)
    return step if set(values) == set(range(0, full, step)) else None


def _clock_times(hours: Collection[int], minutes: Collection[int]) -> str | None:
    times = [f"{hour:02}:{minute:02}" for hour in sorted(hours) for minute in sorted(minutes)]
    return join_words(times) if len(times) <= _MANY_TIMES else None


def _many_times(minutes: Sequence[int], hours: Sequence[int]) -> str:
    """Describe many times of a day, such as `Every 5 minutes from 09:00 to 17:59`."""
    step = _even_step(minutes, 60) or 0
    when = (
        _every_units(step, "minute")
        if 0 < step < 60  # noqa: PLR2004 - minutes
        else f"At minute{'s'[: len(minutes) - 1]} {join_words(_group_consecutive(minutes))}"
    )
    if len(hours) == _HOURS:
        return f"{when} of every hour"
    if hours[-1] - hours[0] != len(hours) - 1:
        return f"{when} in hour{'s'[: len(hours) - 1]} {join_words(_group_consecutive(hours))}"
    if set(minutes) == {0}:
        return f"Every hour from {hours[0]:02}:00 to {hours[-1]:02}:00"
    return f"{when} from {hours[0]:02}:00 to {hours[-1]:02}:59"


def _each_weekday(days: frozenset[int]) -> str:
    if days == _FULL_WEEK:
        return "Every day"
    if days == _WORKING_DAYS:
        return "Every weekday"
    return "Every " + join_words(calendar.day_name[day] for day in sorted(days))


def _describe_rule(schedule: definitions.Rrule) -> str:
    rule = rrule_parser.parse(schedule.rule)
    starts = timezones.to_local(schedule.starts, ZoneInfo(schedule.timezone))
    return " ".join((_frequency(rule, starts), *_describe_times(rule, starts))) + _describe_end(rule)


def _frequency(rule: rrule_parser.RuleParts, starts: datetime) -> str:
    """Describe how often a rule matches, and on which days. If it names no days, they come from DTSTART (RFC 5545)."""
    months, monthday, days = rrule.day_parts(rule, starts.date())
    months_text = [f"in week {join_words(map(str, rule.weekno))}"] if rule.weekno else []
    if rule.month or (rule.freq == "YEARLY" and months):
        months_text.append(
            f"{'in' if rule.month else 'of'} {join_words(calendar.month_name[month] for month in months)}"
        )
    plain_weekdays = frozenset(day for day, number in days if not number)
    has_only_plain_weekdays = len(plain_weekdays) == len(days) > 0 and not (monthday or rule.yearday)
    if rule.interval == 1 and has_only_plain_weekdays and not rule.is_subdaily and not rule.setpos:
        return " ".join((_each_weekday(plain_weekdays), *months_text))
    unit, conditions = _every_units(rule.interval, _NOUNS[rule.freq]), " if it is ".join(_conditions(rule, starts))
    if rule.setpos:
        positions = join_words(map(ordinal, _sort_from_start(rule.setpos)))
        if has_only_plain_weekdays and plain_weekdays == _WORKING_DAYS:
            return " ".join((unit, f"on the {positions} weekday", *months_text))
        return " ".join((unit, f"on the {positions} of these days:", conditions or "every day", *months_text)) + ","
    preposition = "if it is" if rule.freq == "DAILY" else "on"
    return " ".join((unit, *([preposition, conditions] if conditions else []), *months_text))


def _conditions(rule: rrule_parser.RuleParts, starts: datetime) -> list[str]:
    """Describe the day of the month, the day of the year and the weekday. A matching day meets all these conditions."""
    _, monthday, days = rrule.day_parts(rule, starts.date())
    conditions = []
    if monthday:
        month_suffix = " of every month" if rule.freq == "YEARLY" and rule.monthday and not rule.month else ""
        conditions.append(join_words(_days_of_month(monthday)) + month_suffix)
    if rule.yearday:
        conditions.append(f"the {join_words(map(ordinal, _sort_from_start(rule.yearday)))} day of the year")
    plain_weekdays = frozenset(day for day, number in days if not number)
    if days and plain_weekdays != _FULL_WEEK:
        names = (
            ["weekday"]
            if plain_weekdays == _WORKING_DAYS
            else [calendar.day_name[day] for day in sorted(plain_weekdays)]
        )
        year = " of the year" if rule.freq == "YEARLY" and not rule.month else ""
        numbered_weekdays = [f"the {ordinal(number)} {calendar.day_name[day]}{year}" for day, number in days if number]
        is_first = not conditions and rule.freq in ("MONTHLY", "YEARLY")
        names = [f"every {name}" for name in names] if is_first else names
        conditions.append(
            join_words([*names, *numbered_weekdays], "or" if conditions or rule.freq == "DAILY" else "and")
        )
    return conditions


def _days_of_month(days: Sequence[int]) -> list[str]:
    return [f"day {day}" if day > 0 else f"the {ordinal(day)} day" for day in _sort_from_start(days)]


def _sort_from_start(numbers: Sequence[int]) -> list[int]:
    """Sort the numbers. Negative numbers, which count from the end, come last."""
    return sorted(numbers, key=lambda number: (number < 0, number))


def _describe_times(rule: rrule_parser.RuleParts, starts: datetime) -> list[str]:
    if rule.is_subdaily:
        parts = (("hour", rule.hour), ("minute", rule.minute), ("second", rule.second))
        return [f"in {name}{'s'[: len(values) - 1]} {join_words(map(str, values))}" for name, values in parts if values]
    hours, minutes = rule.hour or (starts.hour,), rule.minute or (starts.minute,)
    seconds = rule.second or (starts.second,)
    time_format = "{:02}:{:02}" if seconds == (0,) else "{:02}:{:02}:{:02}"
    times = [time_format.format(h, m, s) for h in hours for m in minutes for s in seconds]
    if len(times) > _MANY_TIMES:
        return [f"at {times[0]}, {times[1]} … {times[-1]}"]
    return [f"at {join_words(times)}"]


def _describe_end(rule: rrule_parser.RuleParts) -> str:
    if rule.count is not None:
        return ", once" if rule.count == 1 else f", {rule.count} times"
    if rule.until is not None:
        return f", until {format_minute(rule.until)}{' UTC' if rule.until.tzinfo else ''}"
    return ""
