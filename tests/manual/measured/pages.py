"""Rewrites the measured parts of pages whose other text is written by hand.

A part begins with the line `<!-- measured: NAME -->`, and ends with the line `<!-- end -->`.
"""

import re

from manual import markdown
from manual.markdown import ROOT
from manual.measured import costs, faults, machines, performance, sizes
from manual.measured.lookup import Lookup

PART = re.compile(r"^(<!-- measured: (?P<name>[^\n]+) -->)\n.*?^(<!-- end -->)$", re.MULTILINE | re.DOTALL)

PAGES = (
    ROOT / "README.md",
    ROOT / "docs/explanation/reliability.md",
    ROOT / "docs/guides/operating/scaling.md",
    ROOT / "docs/guides/operating/shards.md",
    ROOT / "docs/guides/operating/three-machines.md",
)

BENCHMARK_PARTS = {
    "headline": performance.headline,
    "performance": performance.table,
    "burst cost": costs.burst,
    "single run": costs.single_run,
    "idle service": costs.idle_service,
    "ten million": sizes.ten_million,
    "shards": sizes.shards,
    "split": sizes.split,
}

DRILL_PARTS = {"faults": faults.table, "machines": machines.table}


def render(path):
    return PART.sub(_replace, path.read_text("utf-8"))


def shown_figures(benchmark):
    """Return the name and system of each figure of a benchmark that a page shows."""
    saved = Lookup()
    for part in BENCHMARK_PARTS.values():
        part(saved)
    return saved.used[benchmark]


def shown_beside(benchmark):
    """Return the benchmarks that share a part with this one."""
    names = set()
    for part in BENCHMARK_PARTS.values():
        saved = Lookup()
        part(saved)
        if benchmark in saved.used:
            names.update(saved.used)
    return names


def _replace(match):
    return f"{match[1]}\n\n{_part(match['name'])}\n\n{match[3]}"


def _part(name):
    if name in DRILL_PARTS:
        return DRILL_PARTS[name]()
    if name not in BENCHMARK_PARTS:
        raise markdown.Undescribed(f"Unknown measured part {name!r}. Add it to tests/manual/measured/pages.py.")
    saved = Lookup()
    text = BENCHMARK_PARTS[name](saved)
    unmeasured = sorted(benchmark for benchmark in saved.used if not saved.has(benchmark))
    if unmeasured and name != "performance":  # that table leaves out only their rows
        return f"Not measured yet. Run `script/bench {' '.join(unmeasured)} --save`."
    if name in {"headline", "performance"}:  # these combine several results, and name their origins themselves
        return text
    [benchmark] = saved.used
    return f"{text}\n\n{saved.origin(benchmark)}"
