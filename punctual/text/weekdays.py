"""Ranges of weekdays in cron expressions, for the server and the importers."""

import re

_WEEKDAYS = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_WEEKDAY_RANGE = re.compile("({0})-({0})(?:/([1-9]))?".format("|".join(("[0-7]", *_WEEKDAYS))))
_WEEK = 7


def expand(expression: str) -> str:
    """Return an expression in upper case and without ranges over Sunday."""
    *others, weekday = expression.upper().rpartition(" ")
    return "".join([*others, ",".join(map(_expand_range_over_sunday, weekday.split(",")))])


def _expand_range_over_sunday(term: str) -> str:
    """Return a range such as FRI-MON as a list of days, because cronsim only accepts ranges that ascend from Sunday."""
    match = _WEEKDAY_RANGE.fullmatch(term)
    if match is None:
        return term
    first, last = (int(each) if each.isdigit() else _WEEKDAYS.index(each) for each in match.group(1, 2))
    if first <= last:
        return term
    return ",".join(str(day % _WEEK) for day in range(first, last + _WEEK + 1, int(match[3] or 1)))
