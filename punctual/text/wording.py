"""Words that the pages, the notifications and the command line share."""

from collections.abc import Sequence


def count(number: int, noun: str) -> str:
    """Return a number with its noun: `1 run`, `12,000 runs`, `2 processes`."""
    if number == 1:
        return f"1 {noun}"
    return f"{number:,} {noun}{'es' if noun.endswith('s') else 's'}"


def abridge(items: Sequence[str], maximum: int) -> list[str]:
    """Return the first items, and one that counts the others: `["web1", "web2", "3 more"]`."""
    named = list(items[:maximum])
    if len(items) > maximum:
        named.append(f"{len(items) - maximum:,} more")
    return named


def listing(items: Sequence[str], maximum: int, separator: str = ", ", *, before_rest: str = "") -> str:
    """Join the first items, and count the others: `web1, web2, 3 more`. `before_rest` separates that count."""
    named = abridge(items, maximum)
    return (before_rest or separator).join([separator.join(named[:maximum]), *named[maximum:]])


def following(names: Sequence[str]) -> str:
    """Return the sentence about the downstream tasks of a manual run."""
    return f"If this run succeeds, its downstream tasks run too: {listing(names, 10)}."


def lost_task(wait: str, key: str) -> str:
    """Return the warning about a wait after its awaited task was renamed or deleted."""
    return f"{wait} still waits for {key}, so it will fail. Change its tasks with --wait-for, or in its form."
