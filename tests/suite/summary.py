"""The end of the output: slow statements, the slowest files, skipped tests and failures."""

from collections import Counter

SLOWEST = 10
"""The number of files in the list of the slowest."""


def print_heading(text):
    print(f"\n{f' {text} ':=^80}")


def print_section(heading, lines):
    if lines:
        print_heading(heading)
        print(*lines, sep="\n")


def messages(reports, outcome):
    return [report.message for report in reports if report.outcome == outcome]


def slowest_files(reports):
    seconds = Counter()
    for report in reports:
        if report.seconds:
            seconds[report.file] += report.seconds
    return [f"{total:6.0f}  {file}" for file, total in seconds.most_common(SLOWEST)]


def count(reports):
    """Return the closing line. A test that fails only in its teardown has not passed."""
    tests = {outcome: set() for outcome in ("passed", "failed", "skipped")}
    for report in reports:
        if report.outcome in tests:
            tests[report.outcome].add(report.test)
    passed = tests["passed"] - tests["failed"]
    return f"{len(passed)} passed, {len(tests['failed'])} failed, {len(tests['skipped'])} skipped"
