"""The recorded seconds of each test file. They decide only the distribution, so outdated ones do no harm."""

import json
from collections import Counter, defaultdict
from pathlib import Path

FILE = Path(__file__).with_name("durations.json")

UNKNOWN_SECONDS = 10
"""The assumed duration of a new file."""


def load(files, levels):
    """Return the seconds that each file needs for its tests of these levels."""
    recorded = json.loads(FILE.read_text(encoding="utf-8"))
    seconds = {}
    for file in files:
        if file in recorded:
            seconds[file] = sum(recorded[file].get(level, 0) for level in levels)
        else:
            seconds[file] = UNKNOWN_SECONDS
    return seconds


def save(files, reports):
    """Replace the recorded seconds by those of a run of these files."""
    seconds = defaultdict(Counter)
    for report in reports:
        seconds[report.file][report.level] += report.seconds
    lines = []
    for file in sorted(files):
        rounded = {level: round(value, 1) for level, value in seconds[file].items() if value}
        lines.append(f" {json.dumps(file)}: {json.dumps(rounded, sort_keys=True)}")
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
