"""Compare two definitions of a task value by value, without revealing their secrets."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from app import json_values, redaction

Fields = Mapping[str, Any]

UNDIVIDED = frozenset({"schedule"})
"""Fields that are compared as a whole, because their parts mean little by themselves."""


class Difference(NamedTuple):
    """A value that changed. None stands for an absent value. If only a secret changed, both values are equal."""

    path: tuple[str, ...]
    before: Any
    after: Any


def find(before: Fields, after: Fields) -> list[Difference]:
    """Return the masked values that differ in the fields of `after`."""
    shown_before, shown_after = redaction.mask_fields(before), redaction.mask_fields(after)
    found: list[Difference] = []
    for name in after:
        real = Difference((name,), before.get(name), after[name])
        shown = Difference((name,), shown_before.get(name), shown_after[name])
        found += _compare(real, shown)
    return found


def _compare(real: Difference, shown: Difference) -> Iterator[Difference]:
    """Compare the real values, so that a changed secret is found, but yield the masked ones."""
    if json_values.is_equal(real.before, real.after):
        return
    has_parts = all(isinstance(value, Mapping | None) for value in (shown.before, shown.after))
    if not has_parts or not (shown.before or shown.after) or real.path[0] in UNDIVIDED:
        yield shown
        return
    before, after = shown.before or {}, shown.after or {}
    for key in {**before, **after}:
        part = _part(shown, key)
        is_null = part.before is None and part.after is None
        if is_null and (key in before) != (key in after) and real.path[0] in redaction.FIELDS:
            yield part  # for a target, a null argument differs from an absent one
        yield from _compare(_part(real, key), part)


def _part(whole: Difference, key: str) -> Difference:
    return Difference((*whole.path, key), (whole.before or {}).get(key), (whole.after or {}).get(key))
