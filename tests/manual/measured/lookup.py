"""Finds the saved figures of benchmarks for one part of a page."""

import math
from collections import defaultdict

from bench.figures import PUNCTUAL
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
            return {"median": math.nan, "unit": ""}
        for entry in self.results[benchmark]["figures"]:
            if (entry["name"], entry["system"]) == (name, system):
                return entry
        raise Undescribed(f"No result for {name!r} of {system}. Run `script/bench {benchmark} --save`.")

    def median(self, benchmark, name, system=PUNCTUAL):
        return self.entry(benchmark, name, system)["median"]

    def text(self, benchmark, name, system=PUNCTUAL):
        """Return the median with its unit."""
        entry = self.entry(benchmark, name, system)
        return f"{wording.number(entry['median'])} {entry['unit']}"

    def count(self, benchmark, name, system=PUNCTUAL):
        return f"{self.median(benchmark, name, system):,.0f}"

    def delay(self, benchmark, name, system=PUNCTUAL):
        """Return a delay. It is bold if Punctual missed its bound."""
        entry = self.entry(benchmark, name, system)
        seconds = entry["median"]
        if entry["unit"] == "ms":
            seconds /= 1000
        text = self.text(benchmark, name, system)
        if system == PUNCTUAL and seconds > MAX_DELAY:
            return f"**{text}**"
        return text

    def rounds(self, benchmark):
        if not self.has(benchmark):
            return 0
        return self.results[benchmark]["rounds"]

    def machine(self):
        """Return the machine of the results that were read. They all have the same, see `store.save`."""
        for benchmark in filter(self.has, self.used):
            return wording.machine(self.results[benchmark]["machine"])
        return "no machine"
