"""Finds the saved figures of benchmarks for one part of a page."""

import itertools
import math
from collections import defaultdict

from bench import catalog
from bench.figures import PUNCTUAL, Row
from manual.markdown import Undescribed
from manual.measured import store, wording

MAX_DELAY = 10
"""Seconds within which a run must start."""

UNMEASURED = {"machine": {"cores": 0, "processor": ""}, "release": "", "broker": "", "rounds": 0}
"""The placeholder for a missing result."""


class Lookup:
    """Remembers the figures that were read, so that a benchmark can check that it measures all of them."""

    def __init__(self):
        self.results = store.load(store.BENCH)
        self.used = defaultdict(set)

    def has(self, benchmark):
        """Return whether a benchmark has a result. Otherwise its entries are placeholders, which no page may show."""
        return benchmark in self.results

    def has_figures(self, benchmark, names, systems):
        """Return whether a result has these figures, which older results lack. New results must have them."""
        wanted = set(itertools.product(names, systems))
        self.used[benchmark] |= wanted
        return all(self._find(benchmark, name, system) for name, system in wanted)

    def entry(self, benchmark, name, system=PUNCTUAL):
        self.used[benchmark].add((name, system))
        if not self.has(benchmark):  # its first result can be saved only after its figures were listed
            return {"median": math.nan, "unit": "", "values": [math.nan]}
        if entry := self._find(benchmark, name, system):
            return entry
        raise Undescribed(f"No result for {name!r} of {system}. Run `script/bench {benchmark} --save`.")

    def worst(self, benchmark, name, system=PUNCTUAL, *, is_delay=False):
        """Return the worst round with its unit."""
        entry = self.entry(benchmark, name, system)
        value = Row(name=name, unit=entry["unit"], system=system, values=entry["values"]).worst
        return _text(value, entry["unit"], is_delay=is_delay)

    def median(self, benchmark, name, system=PUNCTUAL):
        return self.entry(benchmark, name, system)["median"]

    def text(self, benchmark, name, system=PUNCTUAL):
        """Return the median with its unit."""
        entry = self.entry(benchmark, name, system)
        return _text(entry["median"], entry["unit"])

    def count(self, benchmark, name, system=PUNCTUAL):
        return f"{self.median(benchmark, name, system):,.0f}"

    def delay(self, benchmark, name, system=PUNCTUAL):
        """Return a delay. It is bold if Punctual missed its bound."""
        entry = self.entry(benchmark, name, system)
        return _text(entry["median"], entry["unit"], is_delay=system == PUNCTUAL)

    def cpu_per_thousand(self, benchmark, shape, system=PUNCTUAL):
        """Return the CPU seconds for 1,000 calls of a burst. The saved figure is in microseconds per call."""
        return self.median(benchmark, shape.processor_name, system) / 1000

    def result(self, benchmark):
        return self.results.get(benchmark, UNMEASURED)

    def origin(self, benchmark):
        """Return a sentence with the release, the machine and the broker of a result."""
        result = self.result(benchmark)
        text = wording.origin([result])
        if "broker" not in result:
            return f"{text}. The broker was not recorded."
        if result["broker"] == catalog.NO_BROKER:
            return f"{text}."
        return f"{text}, with {result['broker']} as the broker."

    def _find(self, benchmark, name, system):
        for entry in self.results.get(benchmark, {}).get("figures", ()):
            if (entry["name"], entry["system"]) == (name, system):
                return entry
        return None


def _text(value, unit, *, is_delay=False):
    text = f"{wording.number(value)} {unit}"
    seconds = value / 1000 if unit == "ms" else value
    if is_delay and seconds > MAX_DELAY:
        return f"**{text}**"
    return text
