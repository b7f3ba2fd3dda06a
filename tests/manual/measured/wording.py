"""The words for measured numbers and their origin."""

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
