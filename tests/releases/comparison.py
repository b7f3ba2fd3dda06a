"""Compares the responses of a release with those of today."""

CHANGING = {"health", "target_available", "last_used_at", "worker", "running", "waiting", "waiting_since", "warnings"}
"""Fields that depend on the time or the machine."""


def known_part(actual, expected):
    """Leave out the fields that were added after a release."""
    if isinstance(actual, dict) and isinstance(expected, dict):
        return {name: known_part(actual[name], expected[name]) for name in expected if name in actual}
    if isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        return list(map(known_part, actual, expected))
    return actual
