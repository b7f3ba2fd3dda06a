"""Joins the measurements of all processes, and prints the branch coverage of each package."""

from collections import Counter
from pathlib import Path

import coverage

from suite import ROOT, summary


def report():
    measurement = coverage.Coverage()
    measurement.combine()
    measurement.save()
    total, taken = Counter(), Counter()
    for file in measurement.get_data().measured_files():
        package = Path(file).relative_to(ROOT).parts[0]
        for exits, taken_exits in measurement.branch_stats(file).values():
            total[package] += exits
            taken[package] += taken_exits
    summary.print_heading("branch coverage")
    for package in sorted(total):
        print(f"{package:<10}{taken[package] / total[package]:5.0%}  {taken[package]} of {total[package]}")
