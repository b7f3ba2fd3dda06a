"""Finds the exception that Python or Node.js has printed. The last line of many errors is only a link or a version."""

import re

_GROUP_MARGIN = re.compile(r"^ +\| ", re.MULTILINE)
"""The bar before each line of Python's exception groups."""

_PYTHON_FRAME = re.compile(r'  File ".*", line \d+')
_NODE_FRAME = re.compile(r"    at \S")
_NODE_ERROR = re.compile(r"^\[?[\w.]*(Error|Exception)\b")
_NODE_ENDING = re.compile(r"Node\.js v\d|    at \S|\}$")


def find(text: str) -> str | None:
    """Return the first line of the last exception in a text, or None if it has none or that is its last line."""
    *lines, last_line = _GROUP_MARGIN.sub("", text).split("\n")
    if _NODE_ENDING.match(last_line) and (exception := _of_node([*lines, last_line])):
        return exception
    frames = [index for index, line in enumerate([*lines, last_line]) if _PYTHON_FRAME.match(line)]
    is_logged_stack = text.rfind("Stack (most recent call") > text.rfind("Traceback (most recent call")
    if not frames or is_logged_stack:
        return None
    return next((line for line in lines[frames[-1] :] if line and not line.startswith(" ")), None)


def _of_node(lines: list[str]) -> str | None:
    # An uncaught value follows the line that points at the code. It need not be an Error.
    pointers = [index for index, line in enumerate(lines) if set(line.strip()) == {"^"}]
    if pointers and lines[-1].startswith("Node.js"):
        return next(filter(None, lines[pointers[-1] + 1 : -1]), None)
    frames = [index for index, line in enumerate(lines) if _NODE_FRAME.match(line)]
    if not frames:
        return None
    return next(filter(_NODE_ERROR.match, reversed(lines[: frames[-1]])), None)
