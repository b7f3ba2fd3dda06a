"""The shapes of bursts of HTTP calls that `script/bench peers` measures, and the figures of `steady-cost`.

The manual reads these names too, so this module imports nothing of the product.
"""

from dataclasses import dataclass, field, replace
from typing import Any

from bench import figures, scale
from bench.figures import PUNCTUAL, Figure

LIMIT = "never-reached"


@dataclass(frozen=True, kw_only=True)
class Shape:
    """How many calls are due, and when."""

    count: int = 10_000
    spread: float = 0.0
    """Seconds from the first slot to the last one."""
    fields: dict[str, Any] = field(default_factory=dict)
    """Further fields of each task."""
    hosts: int = 1
    answer_ms: int = 100
    """Milliseconds after which the receiver responds."""
    every: int | None = None
    """Seconds between the slots of recurring tasks."""
    is_encrypted: bool = False
    has_http2: bool = False
    """Whether the receiver supports HTTP/2, and `PUNCTUAL_HTTP2` is on."""
    has_redis_broker: bool = False
    """Whether the Redis of the schedule is the broker too, instead of BROKER_URL."""
    remark: str = ""

    @property
    def name(self) -> str:
        scheme = "HTTPS" if self.is_encrypted else "HTTP"
        return f"{self.count:,} {scheme} calls of {self.answer_ms} ms{self.remark}"

    @property
    def path(self) -> str:
        return f"/{self.answer_ms:03}/0"

    @property
    def arrival_name(self) -> str:
        return f"{self.name}: last arrival"

    @property
    def connections_name(self) -> str:
        return f"{self.name}: connections"

    @property
    def processor_name(self) -> str:
        return figures.cost_name(self.name)

    def delays(self) -> list[float]:
        """Return the seconds from the first slot to each one, in whole milliseconds like the API's."""
        count = scale.count(self.count)
        return [round(self.spread * number / count, 3) for number in range(count)]

    def last_arrival(self, seconds: float, system: str = PUNCTUAL) -> Figure:
        """Return the figure for the time from the first slot to the arrival of the last call."""
        return Figure(name=self.arrival_name, value=seconds, unit="s", system=system)


INSTANT = Shape()
SPREAD = Shape(spread=1.0, remark=" in 1 s")
LIMITED = Shape(fields={"limit": LIMIT}, remark=", limited")
NEW_DATABASE = Shape(remark=", new database")
AT_SLOT = Shape(remark=", created at the slot")
SMALL = Shape(count=1_900)
DOUBLE = Shape(count=20_000)
HUGE = Shape(count=100_000)
HTTPS = Shape(is_encrypted=True, remark=" to one host")
HTTP2 = Shape(is_encrypted=True, has_http2=True, remark=" to one host, HTTP/2")
HTTPS_50 = Shape(is_encrypted=True, hosts=50, remark=" to 50 hosts")
HTTP2_50 = Shape(is_encrypted=True, hosts=50, has_http2=True, remark=" to 50 hosts, HTTP/2")
REDIS_50 = Shape(is_encrypted=True, hosts=50, has_redis_broker=True, remark=" to 50 hosts, through Redis")
RECURRING_50 = replace(HTTPS_50, every=86_400, remark=" to 50 hosts, recurring")
SMALL_50 = replace(HTTPS_50, count=500)
LARGE_50 = replace(HTTPS_50, count=50_000)
QUICK_50 = replace(HTTPS_50, answer_ms=30)
LIMITED_50 = replace(HTTPS_50, fields={"limit": LIMIT}, remark=" to 50 hosts, limited")

SINGLE_RUN_DELAY = "10 runs/s: lateness p50"
RUN_COST_RATIO = "10 runs/s: CPU per run, against stock Celery"
IDLE_COST_RATIO = "no runs: CPU, against the previous release"


def run_cost_name(kind: str) -> str:
    return f"10 runs/s: CPU per run, {kind}"


def idle_cost_name(kind: str) -> str:
    return f"no runs: CPU, {kind}"
