"""Finds the saved figures of benchmarks for one part of a page."""

import math
from collections import defaultdict

from bench.figures import PUNCTUAL, Row, cancelled_name
from manual.markdown import Undescribed
from manual.measured import store, wording

MAX_DELAY = 10
"""Seconds within which a run must start."""


class Lookup:
    """Remembers the figures that were read, so that a benchmark can check that it measures all of them."""

    def __init__(self):
        self.results = store.load(store.BENCH)
        self.used = defaultdict(set)

    def has(self, benchmark):
        """Return whether a benchmark has a result. Otherwise its entries are placeholders, which no page may show."""
        return benchmark in self.results

    def entry(self, benchmark, name, system=PUNCTUAL):
        self.used[benchmark].add((name, system))
        if not self.has(benchmark):  # its first result can be saved only after its figures were listed
            return {"median": math.nan, "unit": "", "values": [math.nan]}
        if entry := self._find(benchmark, name, system):
            return entry
        raise Undescribed(f"No result for {name!r} of {system}. Run `script/bench {benchmark} --save`.")

    def values(self, benchmark, name, system=PUNCTUAL):
        """Return the value of each round, or None for each if the result lacks this optional figure."""
        self.used.setdefault(benchmark, set())
        if entry := self._find(benchmark, name, system):
            return entry["values"]
        return [None] * self.rounds(benchmark)

    def cancelled(self, benchmark):
        """Return the cancelled statements of all rounds as text. It is empty if they were not counted."""
        counts = self.values(benchmark, cancelled_name(benchmark))
        if None in counts:
            return ""
        return f"{sum(counts):,}"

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

    def rounds(self, benchmark):
        if not self.has(benchmark):
            return 0
        return self.results[benchmark]["rounds"]

    def machine(self):
        """Return the machine of the results that were read. They all have the same, see `store.save`."""
        for benchmark in filter(self.has, self.used):
            return wording.machine(self.results[benchmark]["machine"])
        return "no machine"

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
