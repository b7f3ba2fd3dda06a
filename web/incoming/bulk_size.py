"""Refuses a bulk request that is far over its limits before it is parsed, because 8 MiB of JSON can take 200 MB."""

from app import errors
from app.schemas.tasks import MAX_ARGUMENTS, MAX_LABELS, MAX_SCHEDULE
from app.tasks.actions.bulk import MAX_BULK

MAX_MARKS = MAX_ARGUMENTS + 2 * MAX_SCHEDULE
"""More brackets and commas than a valid task, or the list around the tasks, can have."""

CHEAP_MARKS = 200_000
"""A body with fewer brackets and commas is cheap to parse, and its schema gives a more exact error."""

LIST_DEPTH = 2

_DEPTH_CHANGE = dict(zip(b"[{,}]", (1, 1, 0, -1, -1), strict=True))
_OTHER_BYTES = bytes(set(range(256)).difference(_DEPTH_CHANGE, b'"'))


def check(body: bytes) -> None:
    """Raise Invalid if the list of tasks, or one of them, is certainly too large."""
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    marks = unescaped.translate(None, _OTHER_BYTES).replace(b'""', b"")
    if len(marks) > CHEAP_MARKS and _has_too_many(marks):
        limits = f"{MAX_BULK} tasks, each with at most {MAX_LABELS} labels and {MAX_ARGUMENTS} bytes of arguments"
        raise errors.Invalid(errors={"items": [f"Must contain at most {limits}."]})


def _has_too_many(marks: bytes) -> bool:
    depth = in_list = in_task = 0
    is_text = False
    for change in map(_DEPTH_CHANGE.get, marks):
        if change is None:  # a quotation mark
            is_text = not is_text
        elif not is_text:
            depth += change
            in_list, in_task = (in_list, in_task + 1) if depth > LIST_DEPTH else (in_list + 1, 0)
            if in_list > MAX_MARKS or in_task > MAX_MARKS:
                return True
    return False
