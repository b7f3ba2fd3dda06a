"""Endings of a function that count as a success in every executor."""

TIMEOUT_WARNING = "The function hit its timeout, but caught the exception and returned. Its work may be incomplete."


def is_clean_exit(exc: BaseException | None) -> bool:
    """Return whether a script would end with the exit code 0 after this exception."""
    return isinstance(exc, SystemExit) and exc.code in (None, 0)
