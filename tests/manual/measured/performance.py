"""The README's headline, and the table of the page on performance."""

from dataclasses import dataclass

from bench import shapes
from bench.figures import APSCHEDULER, STOCK
from manual import markdown

PEER = "pg-boss"
PEER_NAMES = {PEER: PEER, STOCK: "stock Celery", APSCHEDULER: APSCHEDULER}

HEADINGS = ("workload", "Punctual", "worst round", "compared with", "benchmark", "rounds", "cancelled statements")

FUNCTIONS = "burst of 10,000: last started"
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
    peer: Peer | None = None
    is_delay: bool = True
    """Whether the 10 s apply to the figure."""


def _burst(title, benchmark, shape, peer_shape):
    return Row(title, benchmark, shape.arrival_name, Peer(PEER, benchmark, peer_shape.arrival_name))


def _cost(title, benchmark, shape, peer_shape):
    peer = Peer(PEER, benchmark, peer_shape.processor_name)
    return Row(title, benchmark, shape.processor_name, peer, is_delay=False)


SECTIONS = {
    "Bursts: time until the last run starts": (
        _burst("10,000 HTTPS requests to 50 hosts", "peers-https-50", shapes.HTTPS_50, shapes.HTTPS_50),
        _burst("the same with Redis as the broker", "peers-https-50-redis", shapes.REDIS_50, shapes.REDIS_50),
        _burst("the same with RabbitMQ and `PUNCTUAL_HTTP2=on`", "peers-http2-50", shapes.HTTP2_50, shapes.HTTP2_50),
        _burst("10,000 HTTP requests to one host", "peers-instant", shapes.INSTANT, shapes.INSTANT),
        _burst("the same under a limit that is never reached", "peers-instant", shapes.LIMITED, shapes.INSTANT),
        _burst("100,000 HTTP requests to one host", "peers-100k", shapes.HUGE, shapes.HUGE),
        Row("10,000 no-op functions", "burst", FUNCTIONS, Peer(STOCK, "stock-burst", FUNCTIONS)),
    ),
    "Compared with schedulers: time until the last run starts": (
        Row(
            "10,000 HTTP requests, with pg-boss creating its jobs at the scheduled time",
            "http-burst",
            shapes.INSTANT.arrival_name,
            Peer(PEER, "http-pg-boss-at-slot", shapes.AT_SLOT.arrival_name),
        ),
        Row("10,000 daily tasks with a no-op function", "daily", DAILY, Peer(STOCK, "stock-daily", DAILY)),
        Row("the same", "daily", DAILY, Peer(APSCHEDULER, "apscheduler-daily", DAILY)),
    ),
    "I/O-bound work: time until the last run starts": (
        Row("500 shell commands of 40 s", "defaults-commands", "500 commands of 40 s: last start"),
        Row("100 functions that wait 8 s", "defaults-functions", "100 functions of 8 s: last start"),
        Row("an unrelated task, due 1 s after them", "defaults-functions", "100 functions of 8 s: unrelated task"),
        Row(
            "1,000 functions with `threaded=True` that wait 5 s",
            "defaults-threads",
            "1,000 threaded of 5 s: last start",
        ),
        Row(
            "20 requests, due 6 s after 4,800 requests that hang on other hosts",
            "defaults-hanging-20",
            "4,800 calls hang on 20: 20 healthy, 6 s later",
        ),
    ),
    "Steady load: start delay": (
        Row("200 HTTP requests per second, median", "http-steady", "200 HTTP calls/s for 60 s: lateness p50"),
        Row("200 HTTP requests per second, 99th percentile", "http-steady", "200 HTTP calls/s for 60 s: lateness p99"),
    ),
    "CPU time and memory": (
        _cost("CPU time per HTTPS request in a burst", "peers-https-50", shapes.HTTPS_50, shapes.HTTPS_50),
        _cost("the same with `PUNCTUAL_HTTP2=on`", "peers-http2-50", shapes.HTTP2_50, shapes.HTTP2_50),
        _cost("CPU time per HTTP request in a burst", "peers-instant", shapes.INSTANT, shapes.INSTANT),
        Row(
            "worker memory with the 100 functions",
            "defaults-functions",
            "100 functions of 8 s: worker's memory",
            is_delay=False,
        ),
        Row(
            "worker memory with the 1,000 threaded functions",
            "defaults-threads",
            "1,000 threaded of 5 s: worker's memory",
            is_delay=False,
        ),
        Row("memory of an idle server with its databases", "idle", "idle service: memory of all", is_delay=False),
        Row("CPU usage of the same server", "idle", "idle service: processor time of all", is_delay=False),
    ),
}


def headline(saved):
    benchmark, name = "peers-https-50", shapes.HTTPS_50.arrival_name
    median, worst = saved.text(benchmark, name), saved.worst(benchmark, name)
    peer_median, peer_worst = saved.text(benchmark, name, PEER), saved.worst(benchmark, name, PEER)
    sentences = [
        f"On {saved.machine()}, 10,000 HTTPS requests that were all due at once reached 50 hosts within {median}.",
        f"That is the median of {saved.rounds(benchmark)} rounds with RabbitMQ; the worst round took {worst}.",
    ]
    benchmark, name = "peers-https-50-redis", shapes.REDIS_50.arrival_name
    if saved.has(benchmark):
        median, worst = saved.text(benchmark, name), saved.worst(benchmark, name)
        sentences.append(f"With Redis as the broker, the median was {median} and the worst round {worst}.")
    sentences.append(f"For comparison, the {PEER} job queue took {peer_median}, and {peer_worst} in its worst round.")
    return markdown.wrap(" ".join(sentences))


def table(saved):
    """Return the rows whose benchmarks have results."""
    lines = []
    for heading, rows in SECTIONS.items():
        measured = []
        for row in rows:
            cells = _cells(saved, row)
            if saved.has(row.benchmark):
                measured.append(cells)
        if measured:
            lines.append([f"**{heading}**", *[""] * (len(HEADINGS) - 1)])
            lines += measured
    return markdown.table(HEADINGS, lines)


def _cells(saved, row):
    show = saved.delay if row.is_delay else saved.text
    result = show(row.benchmark, row.figure)
    rounds = saved.rounds(row.benchmark)
    worst = ""
    if rounds > 1:
        worst = saved.worst(row.benchmark, row.figure, is_delay=row.is_delay)
    comparison = _comparison(saved, row)
    return [row.title, result, worst, comparison, f"`{row.benchmark}`", str(rounds), saved.cancelled(row.benchmark)]


def _comparison(saved, row):
    peer = row.peer
    if peer is None:
        return ""
    result = saved.text(peer.benchmark, peer.figure, peer.system)
    if not saved.has(peer.benchmark):
        return ""
    return f"{PEER_NAMES[peer.system]}: {result}"
