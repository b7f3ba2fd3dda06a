"""Prints the public holidays of a country, region or market as JSON: `python -P holiday_process.py DE-BY 2027`.

Further arguments are categories. Without arguments, it prints the names of all places by their codes.

It is a separate process, so that no server keeps the package `holidays` in memory. It imports nothing of Punctual.
"""

import difflib
import json
import sys
import warnings
from collections import Counter
from collections.abc import Sequence
from datetime import date, timedelta
from typing import Any

import holidays

PAST_YEARS, FUTURE_YEARS = 2, 10

COMPARED_YEARS = 3
"""The years, from the present one on, for which the days of regions and other categories are listed."""

WORKED_CATEGORIES = frozenset({"half_day", "restricted_settlement", "school", "unofficial", "workday"})
"""The categories whose days are working days for nearly everybody."""

MIN_SHARE = 0.75
"""A year with a smaller share of the usual number of holidays counts as provisional."""

EXAMPLES = "Use a country such as DE, a region such as DE-BY, or a market such as XNYS."


def read(code: str, this_year: int, chosen: Sequence[str] = ()) -> dict[str, Any]:
    """Return the days of the years that the package knows completely, or `error` if it does not know the code."""
    entity, _, region = code.partition("-")
    if entity.upper() not in {*holidays.list_supported_countries(), *holidays.list_supported_financial()}:
        return {"error": f"Unknown holidays {code!r}. {_suggestion(code)}{EXAMPLES}"}
    kind = getattr(holidays, entity.upper())
    names = {each.upper(): each for each in kind().subdivisions}
    names = {alias.upper(): each for alias, each in kind().subdivisions_aliases.items()} | names
    if "-" in code and region.upper() not in names:
        known = ", ".join(kind().subdivisions) or "none"
        return {"error": f"{entity.upper()} has no region {region!r}. Its regions are: {known}."}
    subdivision = names.get(region.upper())
    supported = sorted(kind().supported_categories)
    if unknown := set(chosen) - set(supported):
        message = f"{entity.upper()} has no category {min(unknown)!r}. Its categories are: {', '.join(supported)}."
        return {"error": message, "field": "categories"}
    categories = {kind().default_category, *chosen}
    days = kind(subdiv=subdivision, language="en_US", categories=categories)
    result: dict[str, Any] = {"names": {}, "exceptions": [], "weekend": _weekend(kind(subdiv=subdivision), this_year)}
    for year in range(max(this_year - PAST_YEARS, days.start_year), min(this_year + FUTURE_YEARS, days.end_year) + 1):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            _add_year(result, days, year)
        if any(issubclass(each.category, UserWarning) for each in caught):  # such as lunar holidays without dates
            break
        result["last_year"] = year
    if "last_year" not in result:
        return {"error": f"The holidays of {code} are not known for {this_year}."}
    years = range(this_year, min(this_year + COMPARED_YEARS, result["last_year"] + 1))
    others = [each for each in supported if each not in {*categories, *WORKED_CATEGORIES}]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        result["categories"] = {each: _further(result, kind, subdivision, {each}, years) for each in others}
        result["regions"] = {} if subdivision else _of_regions(result, kind, categories, years)
    return result | _provisional(result, days, this_year)


def _further(
    result: dict[str, Any], kind: Any, region: str | None, categories: set[str], years: range
) -> dict[str, str]:
    """Return the names of the holidays that the result lacks, by their dates."""
    days = kind(subdiv=region, language="en_US", categories=categories, years=years)
    return {str(day): name for day, name in days.items() if str(day) not in result["names"]}


def _of_regions(result: dict[str, Any], kind: Any, categories: set[str], years: range) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for region in kind().subdivisions:
        for day, name in _further(result, kind, region, categories, years).items():
            found.setdefault(day, []).append((name, region))
    by_day = {}
    for day, pairs in found.items():
        [(name, _)] = Counter(name for name, _ in pairs).most_common(1)
        regions = [region for each, region in pairs if each == name]
        by_day[day] = {"name": name, "count": len(regions), "example": regions[0]}
    return by_day


def _provisional(result: dict[str, Any], days: holidays.HolidayBase, this_year: int) -> dict[str, Any]:
    """Return the first year whose holidays may still change, and the reason. The package has no such mark."""
    per_year = Counter(int(day[:4]) for day in result["names"])
    usual = min(per_year[year] for year in range(this_year - PAST_YEARS, this_year + 1))
    estimated = {int(day[:4]) for day, name in result["names"].items() if "estimated" in name.lower()}
    swapped = {day.year for day in days.weekend_workdays}
    for year in range(this_year, result["last_year"] + 1):
        if year in estimated:
            reason = "some dates are estimates"
        elif len(swapped) > 1 and year > max(swapped):
            reason = "the bridge days and working weekends are not announced yet"
        elif per_year[year] < MIN_SHARE * usual:
            reason = f"only {per_year[year]} of about {usual} days are known"
        else:
            continue
        return {"provisional_from": year, "provisional_reason": reason}
    return {}


def _weekend(days: holidays.HolidayBase, year: int) -> list[int]:
    week = [date(year, 7, day) for day in range(1, 8)]
    return sorted(day.weekday() for day in week if days.is_weekend(day))


def _add_year(result: dict[str, Any], days: holidays.HolidayBase, year: int) -> None:
    day = date(year, 1, 1)
    while day.year == year:
        if day in days:
            result["names"][day.isoformat()] = days[day]
        if days.is_working_day(day) == (day.weekday() in result["weekend"]):
            result["exceptions"].append(day.isoformat())
        day += timedelta(days=1)


def places() -> dict[str, str]:
    names = {}
    for name, (_, code, *_) in (holidays.registry.COUNTRIES | holidays.registry.FINANCIAL).items():
        names[code] = name.replace("_", " ").title()
        entity = getattr(holidays, code)()
        aliases = {
            region: alias for alias, region in reversed(entity.subdivisions_aliases.items()) if not alias.isupper()
        }
        for region in entity.subdivisions:
            names[f"{code}-{region}"] = f"{names[code]}, {aliases.get(region, region)}"
    return names


def _suggestion(text: str) -> str:
    codes = {name.rpartition(", ")[2].lower(): code for code, name in reversed(places().items())}
    similar = difflib.get_close_matches(text.lower(), codes, n=1, cutoff=0.8)
    return f"Did you mean {codes[similar[0]]}? " if similar else ""


if __name__ == "__main__":
    json.dump(read(sys.argv[1], int(sys.argv[2]), sys.argv[3:]) if sys.argv[1:] else places(), sys.stdout)
