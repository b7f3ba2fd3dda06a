"""Finds the saved figures of benchmarks for one part of a page, and describes their origin."""

import math
from collections import defaultdict

from bench.figures import PUNCTUAL
from manual.markdown import Undescribed
from manual.measured import store, wording

MAX_DELAY = 10
"""Seconds within which a run must start."""


class Lookup:
    """Remembers the figures that were read, so that the caption names exactly their benchmarks."""

    def __init__(self):
        self.results = store.load(store.BENCH)
        self.used = defaultdict(set)
        self.unmeasured = set()
        """The benchmarks that were read but never saved. Their entries are placeholders, which no page may show."""

    def entry(self, benchmark, name, system=PUNCTUAL):
        self.used[benchmark].add((name, system))
        if benchmark not in self.results:  # its first result can be saved only after its figures were listed
            self.unmeasured.add(benchmark)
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
        """Return a delay in seconds. It is bold if Punctual missed its bound."""
        entry = self.entry(benchmark, name, system)
        seconds = entry["median"]
        if entry["unit"] == "ms":
            seconds /= 1000
        text = f"{wording.number(seconds)} s"
        if system == PUNCTUAL and seconds > MAX_DELAY:
            return f"**{text}**"
        return text

    def spread(self, benchmark, name, system=PUNCTUAL):
        """Return the range of the rounds. It is empty for a single round, or if the range is unknown."""
        entry = self.entry(benchmark, name, system)
        if "least" not in entry or self.results[benchmark]["rounds"] == 1:
            return ""
        return f"{wording.span([entry['least'], entry['most']])} {entry['unit']}"

    def machines(self):
        measured = [benchmark for benchmark in self.used if benchmark in self.results]
        names = [wording.machine(self.results[benchmark]["machine"]) for benchmark in measured]
        return " or ".join(dict.fromkeys(names))

    def caption(self):
        """Return the machine and rounds of each benchmark that was read, and their notes."""
        groups = defaultdict(lambda: defaultdict(list))
        notes = []
        for benchmark in self.used:
            result = self.results[benchmark]
            groups[wording.machine(result["machine"])][result["rounds"]].append(f"`{benchmark}`")
            if "note" in result:
                notes.append(result["note"])
        sentences = []
        for machine, by_rounds in groups.items():
            parts = [f"{', '.join(names)}, {wording.rounds(count)}" for count, names in by_rounds.items()]
            sentences.append(f"Measured on {machine}: {'; '.join(parts)}.")
        return " ".join([*sentences, *dict.fromkeys(notes)])
