"""The CPU time of each kind of process: in each round of a burst, and for a single run."""

from bench import figures, shapes
from bench.figures import PREVIOUS, PUNCTUAL, STOCK
from manual import markdown
from manual.measured import performance, wording

BURSTS = (("RabbitMQ", "peers-https-50", shapes.HTTPS_50), ("Redis", "peers-https-50-redis", shapes.REDIS_50))

BURST_KINDS = {
    "calling processes": "event loops",
    "rest of the worker": "rest of the worker",
    "beats": "beats",
    "PostgreSQL": "PostgreSQL",
    "RabbitMQ and Redis": "RabbitMQ and Redis",
    "the benchmark": "benchmark and receiver",
}
"""The column heading for each kind of process in the saved figures."""

STEADY = "steady-cost"


def rounds(saved):
    """Return a row for each round of the headline's bursts. Older results lack some figures."""
    rows = []
    for broker, benchmark, shape in BURSTS:
        if not saved.has(benchmark):
            continue
        columns = [
            saved.values(benchmark, shape.arrival_name),
            saved.values(benchmark, shape.arrival_name, performance.PEER),
            *(saved.values(benchmark, figures.cpu_name(shape.name, kind)) for kind in BURST_KINDS),
            saved.values(benchmark, figures.cancelled_name(benchmark)),
        ]
        for number, values in enumerate(zip(*columns, strict=True), 1):
            rows.append([f"{broker} {number}", *map(_cell, values)])
    headings = ["round", "Punctual", performance.PEER, *BURST_KINDS.values(), "cancelled statements"]
    return markdown.table(headings, rows)


def single_run(saved):
    rows = []
    for title, system in (("Punctual", PUNCTUAL), ("stock Celery", STOCK)):
        kinds = [saved.text(STEADY, shapes.run_cost_name(kind), system) for kind in ("beats", "worker", "PostgreSQL")]
        total = saved.text(STEADY, shapes.run_cost_name("all"), system)
        worst = saved.worst(STEADY, shapes.run_cost_name("all"), system)
        rows.append([title, *kinds, total, worst, saved.text(STEADY, shapes.idle_cost_name("all"), system)])
    rows.append([PREVIOUS, "", "", "", "", "", saved.text(STEADY, shapes.idle_cost_name("all"), PREVIOUS)])
    headings = ["CPU time per run", "beats", "worker", "PostgreSQL", "total", "worst round", "idle CPU usage"]
    table = markdown.table(headings, rows)
    summary = markdown.wrap(
        f"Per run, Punctual uses {saved.text(STEADY, shapes.RUN_COST_RATIO)} the CPU time of stock Celery. Its median"
        f" start delay is {saved.text(STEADY, shapes.SINGLE_RUN_DELAY)}. Rounds: {saved.rounds(STEADY)}."
        f" Cancelled statements: {saved.cancelled(STEADY) or 'unknown'}."
    )
    return f"{table}\n\n{summary}"


def _cell(value):
    return "" if value is None else wording.number(value)
