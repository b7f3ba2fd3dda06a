"""The README's headline, and the table of the page on performance."""

from dataclasses import dataclass

from bench import shapes
from bench.figures import APSCHEDULER, PG_BOSS, PUNCTUAL, STOCK
from manual import markdown
from manual.measured import wording

PEER_NAMES = {PG_BOSS: PG_BOSS, STOCK: "stock Celery", APSCHEDULER: APSCHEDULER}

HEADINGS = ("workload", "Punctual", "compared with", "broker", "benchmark")

BURSTS = {"peers-https-50": shapes.HTTPS_50, "peers-https-50-redis": shapes.REDIS_50}

BURST_HEADINGS = (
    "HTTPS burst with",
    f"time, relative to {PG_BOSS}",
    "connections",
    f"connections of {PG_BOSS}",
    "CPU time per request",
    f"CPU time of {PG_BOSS}",
)

DAILY = "10,000 daily tasks: last started"


@dataclass(frozen=True)
class Peer:
    """The figure of another system that a row is compared with."""

    system: str
    benchmark: str
    figure: str


@dataclass(frozen=True)
class Row:
    title: str
    benchmark: str
    figure: str
    peers: tuple[Peer, ...] = ()
    is_delay: bool = True
    """Whether the 10 s apply to the figure."""


def _burst(benchmark, shape):
    peer = Peer(PG_BOSS, benchmark, shape.arrival_name)
    return Row("10,000 HTTPS requests to 50 hosts", benchmark, shape.arrival_name, (peer,))


SCHEDULERS = (Peer(STOCK, "stock-daily", DAILY), Peer(APSCHEDULER, "apscheduler-daily", DAILY))

ROWS = (
    *(_burst(benchmark, shape) for benchmark, shape in BURSTS.items()),
    Row("10,000 daily no-op functions", "daily", DAILY, SCHEDULERS),
    Row("100 functions that wait 8 s", "defaults-functions", "100 functions of 8 s: last start"),
    Row("their worker's memory", "defaults-functions", "100 functions of 8 s: worker's memory", is_delay=False),
    Row("1,000 threaded functions that wait 5 s", "defaults-threads", "1,000 threaded of 5 s: last start"),
    Row("their worker's memory", "defaults-threads", "1,000 threaded of 5 s: worker's memory", is_delay=False),
)


def headline(saved):
    benchmark, shape = "peers-https-50", shapes.HTTPS_50
    result, name = saved.result(benchmark), shape.arrival_name
    cost = wording.number(saved.cpu_per_thousand(benchmark, shape))
    peer_median, peer_worst = saved.text(benchmark, name, PG_BOSS), saved.worst(benchmark, name, PG_BOSS)
    return markdown.wrap(
        f"On {wording.machine(result['machine'])}, Punctual {result['release']} delivered 10,000 HTTPS requests that"
        f" were all due at once to 50 hosts within {saved.text(benchmark, name)}, and used {cost} CPU seconds per 1,000"
        f" requests. These are the medians of {result['rounds']} rounds with {result['broker']}; the worst round took"
        f" {saved.worst(benchmark, name)}.{_other_broker(saved, result['release'])}"
        f" The {PG_BOSS} job queue took {peer_median}, and {peer_worst} in its worst round."
        f"{_resources(saved, benchmark, shape)}"
    )


def _resources(saved, benchmark, shape):
    if not _has_resources(saved, benchmark, shape):
        return ""
    own, peer = (saved.count(benchmark, shape.connections_name, system) for system in (PUNCTUAL, PG_BOSS))
    cost = wording.number(saved.cpu_per_thousand(benchmark, shape, PG_BOSS))
    return f" It used {cost} CPU seconds per 1,000 requests, and opened {peer} connections; Punctual opened {own}."


def _has_resources(saved, benchmark, shape):
    return saved.has_figures(benchmark, (shape.connections_name, shape.processor_name), (PUNCTUAL, PG_BOSS))


def _other_broker(saved, release):
    benchmark, name = "peers-https-50-redis", shapes.REDIS_50.arrival_name
    if not saved.has(benchmark):
        return ""
    result = saved.result(benchmark)
    setup = result["broker"]
    if result["release"] != release:
        setup = f"Punctual {result['release']} and {setup}"
    median, worst = saved.text(benchmark, name), saved.worst(benchmark, name)
    return f" With {setup} as the broker, the median was {median} and the worst round {worst}."


def table(saved):
    """Return the rows whose benchmarks have results, followed by their origin."""
    lines, results = [], []
    for row in ROWS:
        cells = _cells(saved, row)
        if saved.has(row.benchmark):
            lines.append(cells)
            results.append(saved.result(row.benchmark))
    bursts = _burst_table(saved)
    if not results:
        return "Not measured yet. Run `script/bench headline --save`."
    return "\n\n".join([wording.table(HEADINGS, lines, results), *bursts, f"{wording.origin(results)}."])


def _burst_table(saved):
    """Return a list with the table of the HTTPS bursts' ratios and resources, or an empty one without results."""
    lines = []
    for benchmark, shape in BURSTS.items():
        if not _has_resources(saved, benchmark, shape):
            continue
        ratio = saved.median(benchmark, shape.arrival_name) / saved.median(benchmark, shape.arrival_name, PG_BOSS)
        connections = [saved.count(benchmark, shape.connections_name, system) for system in (PUNCTUAL, PG_BOSS)]
        costs = [saved.text(benchmark, shape.processor_name, system) for system in (PUNCTUAL, PG_BOSS)]
        lines.append([saved.result(benchmark)["broker"], f"{ratio:.2f}", *connections, *costs])
    if not lines:
        return []
    return [markdown.table(BURST_HEADINGS, lines)]


def _cells(saved, row):
    show = saved.delay if row.is_delay else saved.text
    text = show(row.benchmark, row.figure)
    result = saved.result(row.benchmark)
    if result["rounds"] > 1:
        text += f" (worst of {result['rounds']}: {saved.worst(row.benchmark, row.figure, is_delay=row.is_delay)})"
    return [row.title, text, _comparison(saved, row), result["broker"], f"`{row.benchmark}`"]


def _comparison(saved, row):
    parts = []
    for peer in row.peers:
        text = saved.text(peer.benchmark, peer.figure, peer.system)
        if saved.has(peer.benchmark):
            parts.append(f"{PEER_NAMES[peer.system]}: {text}")
    return ", ".join(parts)
