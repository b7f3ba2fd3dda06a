"""The end of the output: the logs of failed jobs, the times, the tests that were left out, and the failures."""

from collections import Counter

import levels

SLOWEST = 10
"""The number of files in the list of the slowest."""


def reports_of(jobs):
    return [report for job in jobs for report in job.reports]


def print_heading(text):
    print(f"\n{f' {text} ':=^80}")


def print_logs(jobs):
    for job in jobs:
        if job.failures():
            print_heading(f"output of {job.name}")
            print(job.log.read_text(encoding="utf-8", errors="replace"))


def print_times(jobs):
    seconds = Counter()
    for report in reports_of(jobs):
        if report.seconds:
            seconds[report.file] += report.seconds
    print_heading("seconds of the slowest files")
    for file, total in seconds.most_common(SLOWEST):
        print(f"{total:6.0f}  {file}")
    print_heading("seconds of each group")
    for job in jobs:
        print(f"{job.seconds:6.0f}  {job.name}")


def print_left_out(reports):
    """Name the tests that were skipped, and those of other levels."""
    print_heading("left out")
    for report in reports:
        if report.outcome == "skipped":
            print(report.message)
    for level, command in levels.LEVELS.items():
        counts = Counter(each.purpose for each in reports if each.outcome == "deselected" and each.level == level)
        if counts:
            parts = ", ".join(f"{purpose} {count}" for purpose, count in sorted(counts.items()))
            print(f"`{command}` runs {counts.total()} more tests: {parts}")


def count(reports, failures):
    """Return the closing line. A test that fails only in its teardown has not passed."""
    tests = {outcome: set() for outcome in ("passed", "failed", "skipped")}
    for report in reports:
        if report.outcome in tests:
            tests[report.outcome].add(report.test)
    passed = tests["passed"] - tests["failed"]
    return f"{len(passed)} passed, {len(failures)} failed, {len(tests['skipped'])} skipped"
