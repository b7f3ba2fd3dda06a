"""Rewrites the measured parts of pages whose other text is written by hand.

A part begins with the line `<!-- measured: NAME -->`, and ends with the line `<!-- end -->`.
"""

import re
from functools import partial

from manual import markdown
from manual.markdown import ROOT
from manual.measured import bursts, faults, loads
from manual.measured.lookup import Lookup

PART = re.compile(r"^(<!-- measured: (?P<name>[^\n]+) -->)\n.*?^(<!-- end -->)$", re.MULTILINE | re.DOTALL)

PAGES = (
    ROOT / "README.md",
    ROOT / "docs/explanation/performance.md",
    ROOT / "docs/explanation/reliability.md",
    ROOT / "docs/guides/operating/scaling.md",
    ROOT / "docs/guides/operating/shards.md",
)

BENCHMARK_PARTS = {
    "headline": bursts.headline,
    "peers": bursts.peers,
    "processor time": bursts.processor_time,
    "functions": bursts.functions,
    "https": bursts.https,
    "steady": loads.steady,
    "ordinary work": loads.ordinary_work,
    "waiting": loads.waiting,
    "requests and size": loads.requests_and_size,
    "idle": loads.idle,
    "ten million": loads.ten_million,
    "shards": loads.shards,
    "split": loads.split,
}

DRILL_PARTS = {"setups": faults.setups} | {f"faults, {group}": partial(faults.table, group) for group in faults.GROUPS}


def render(path):
    return PART.sub(_replace, path.read_text("utf-8"))


def shown_figures(benchmark):
    """Return the name and system of each figure of a benchmark that a page shows."""
    saved = Lookup()
    for part in BENCHMARK_PARTS.values():
        part(saved)
    return saved.used[benchmark]


def _replace(match):
    return f"{match[1]}\n\n{_part(match['name'])}\n\n{match[3]}"


def _part(name):
    if name in DRILL_PARTS:
        return DRILL_PARTS[name]()
    if name not in BENCHMARK_PARTS:
        raise markdown.Undescribed(f"Unknown measured part {name!r}. Add it to tests/manual/measured/pages.py.")
    saved = Lookup()
    text = BENCHMARK_PARTS[name](saved)
    if saved.unmeasured:
        return f"Not measured yet. Run `script/bench {' '.join(sorted(saved.unmeasured))} --save`."
    if name == "headline":  # it names its machine itself
        return text
    return f"{text}\n\n{markdown.wrap(saved.caption())}"
