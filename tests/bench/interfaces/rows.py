"""The measured costs of each feature and interface, and the expectations that they are compared with."""

from dataclasses import dataclass, field


@dataclass(frozen=True, kw_only=True)
class Expectation:
    is_quick: bool
    """Whether the server must stay below `report.MAX_SERVER_SECONDS`."""
    is_constant: bool
    """Whether the cost must not grow with the size. Otherwise it may grow in proportion."""


SIMPLE = Expectation(is_quick=True, is_constant=True)
"""A page or a simple command."""

SUMMARY = Expectation(is_quick=True, is_constant=False)
"""A page or a simple command whose subject grows with the size, such as a pipeline."""

BATCH = Expectation(is_quick=False, is_constant=True)
"""Much work that does not depend on the size, such as creating 1,000 tasks."""

LINEAR = Expectation(is_quick=False, is_constant=False)
"""Work on all tasks or runs, such as an export."""


@dataclass(frozen=True, kw_only=True)
class Cost:
    """The cost of one operation. `web`, `postgresql` and `client` are CPU seconds."""

    web: float = 0.0
    postgresql: float = 0.0
    client: float = 0.0
    elapsed: float = 0.0
    statements: int = 0
    pages: int = 0
    """The 8 KiB pages that the statements have read."""
    heaviest: str = ""
    """The statement that took longest."""
    problem: str = ""
    """The reason why the operation failed."""

    @property
    def server(self) -> float:
        return self.web + self.postgresql

    @property
    def total(self) -> float:
        return self.server + self.client

    def __str__(self) -> str:
        times = " + ".join(f"{seconds * 1000:.0f}" for seconds in (self.web, self.postgresql, self.client))
        text = f"{times} ms; {self.statements:,} st; {self.pages:,} pg; {self.elapsed:.1f} s"
        return f"{text} FAILED" if self.problem else text


@dataclass(kw_only=True)
class Row:
    feature: str
    interface: str
    expectation: Expectation = SIMPLE
    is_whole_server: bool = False
    """Whether `web` and the counts include the beats and workers, with their idle work."""
    costs: dict[int, Cost] = field(default_factory=dict)
    """The cost at each size."""

    @property
    def name(self) -> str:
        return f"{self.feature} | {self.interface}"


@dataclass
class Table:
    rows: dict[str, Row] = field(default_factory=dict)

    def add(self, row: Row, size: int, cost: Cost) -> None:
        self.rows.setdefault(row.name, row).costs[size] = cost
