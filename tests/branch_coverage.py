"""Prints the branch coverage of each package from COVERAGE_FILE. Programs that the tests start are not measured."""

from collections import Counter
from pathlib import Path

import coverage

measurement = coverage.Coverage()
measurement.load()
total, taken = Counter(), Counter()
for file in measurement.get_data().measured_files():
    package = Path(file).relative_to(Path.cwd()).parts[0]
    for exits, taken_exits in measurement.branch_stats(file).values():
        total[package] += exits
        taken[package] += taken_exits

print("Branch coverage, without the programs that the tests start:")
for package in sorted(total):
    print(f"{package:<10}{taken[package] / total[package]:5.0%}  {taken[package]} of {total[package]}")
