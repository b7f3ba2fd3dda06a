"""The words for measured numbers and their origin."""

from manual import markdown

MIN_WHOLE_NUMBER = 20
"""Numbers from this size on are shown without decimals."""


def number(value):
    if isinstance(value, int) or value >= MIN_WHOLE_NUMBER:
        return f"{value:,.0f}"
    if value >= 1:
        return f"{value:.1f}"
    return f"{round(value, 2):g}"


def machine(description):
    return f"{description['cores']} cores ({description['processor']})"


def table(headings, rows, results):
    """Return a table with a row for each result. Add a release column if their releases differ."""
    if _has_several_releases(results):
        headings = [*headings, "release"]
        rows = [[*row, result["release"]] for row, result in zip(rows, results, strict=True)]
    return markdown.table(headings, rows)


def origin(results):
    """Return a sentence without its full stop that names the machine, and the release if all results share it."""
    first = results[0]
    if _has_several_releases(results):
        return f"Measured on {machine(first['machine'])}"
    return f"Measured with Punctual {first['release']} on {machine(first['machine'])}"


def _has_several_releases(results):
    return len({result["release"] for result in results}) > 1
