"""The record of the code that each test file executes. `xzcat tests/suite/usage.json.xz` shows it.

It has the number of executed lines by test file, by file and by function. Tests with stacks are missing, because their
processes serve several test files, and are killed before they could write their lines.
"""

import json
import lzma
from collections import Counter
from functools import cache
from pathlib import Path

from suite import checkout, definitions, plan, tracing

FILE = Path(__file__).with_name("usage.json.xz")

WHOLE_FILE = "*"
"""Stands for the function in a template, a page of the manual, or any other file without Python."""


def load():
    return json.loads(lzma.decompress(FILE.read_bytes()))


def save(measured):
    """Replace the entries of the measured test files, and drop those of deleted ones."""
    existing = plan.all_files()
    record = {test_file: used for test_file, used in (load() | measured).items() if test_file in existing}
    FILE.write_bytes(lzma.compress(json.dumps(record, indent=0, sort_keys=True).encode()))


def read_traces(folder, test_files):
    """Return the entries of these test files, from the folder into which `suite.tracing` has written."""
    lines, paths = tracing.executed_lines(folder), tracing.used_paths(folder)
    files = checkout.all_files()
    measured = {}
    for test_file in test_files:
        used = measured[test_file] = {}
        for file in files:
            if counts := _count(file, lines[test_file][file], paths[test_file]):
                used[file] = counts
    return measured


def _count(file, lines, paths):
    if file.endswith(".py"):
        names = _functions_by_line(file)
        return Counter(names[line] for line in lines if line in names)
    if lines:  # Jinja compiles a template under its own name
        return {WHOLE_FILE: len(lines)}
    if file in paths or file.rpartition("/")[0] in paths:
        return {WHOLE_FILE: 1}
    return {}


@cache
def _functions_by_line(file):
    return definitions.functions_by_line(checkout.read(file))
