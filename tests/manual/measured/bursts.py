"""The figures of bursts: the README's headline, the chart, and their tables in the page on performance."""

from bench import chart, shapes
from bench.figures import PUNCTUAL, STOCK, Row
from manual import markdown
from manual.measured import wording
from manual.measured.lookup import Lookup

PEERS = ("pg-boss", "graphile-worker")
OTHERS = ("bare pycurl", *PEERS)

ARRIVAL = shapes.INSTANT.arrival_name
PROCESSOR = f"{shapes.INSTANT.name}: processor"
FUNCTIONS = "burst of 10,000: last started"
HTTPS_ONE_HOST = ("http-tls-one-host", "10,000 HTTPS calls to one host: last arrival")
HTTPS_50_HOSTS = ("http-tls", "10,000 HTTPS calls to 50 hosts: last arrival")

SHAPES = (
    ("1,900 at once", "peers-1900", shapes.SMALL, OTHERS),
    ("10,000 at once", "peers-instant", shapes.INSTANT, OTHERS),
    ("the same with priority 7", "peers-instant", shapes.PRIORITY, ()),
    ("the same under a limit that is never reached", "peers-instant", shapes.LIMITED, ()),
    ("10,000 spread over one second", "peers-spread", shapes.SPREAD, OTHERS),
    ("20,000 at once", "peers-20k", shapes.DOUBLE, OTHERS),
    ("20,001 at once", "peers-20k", shapes.OVER_DOUBLE, ()),
    ("100,000 at once", "peers-100k", shapes.HUGE, OTHERS),
)
"""The title, benchmark and shape of each row, and the other programs that run it."""

PROCESSES = (
    ("Punctual's event loops", "calling processes", PUNCTUAL),
    ("the rest of its worker", "rest of the worker", PUNCTUAL),
    ("its beats", "beats", PUNCTUAL),
    ("its PostgreSQL", "PostgreSQL", PUNCTUAL),
    ("its RabbitMQ and Redis", "RabbitMQ and Redis", PUNCTUAL),
    ("all of Punctual", "all", PUNCTUAL),
    ("pg-boss with PostgreSQL", "all", "pg-boss"),
    ("graphile-worker with PostgreSQL", "all", "graphile-worker"),
)


def headline(saved):
    own, peers = [], []
    for _, benchmark, shape, others in SHAPES:
        if shape.count != shapes.INSTANT.count:
            continue
        own.append(saved.median(benchmark, shape.arrival_name))
        peers += [saved.median(benchmark, shape.arrival_name, peer) for peer in PEERS if peer in others]
    own_time = saved.median("peers-instant", f"{PROCESSOR}, all")
    shares = [round(100 * saved.median("peers-instant", f"{PROCESSOR}, all", peer) / own_time) for peer in PEERS]
    https_ratio = saved.median(*HTTPS_ONE_HOST) / saved.median("http-burst", ARRIVAL)
    https_time = saved.text(*HTTPS_50_HOSTS)
    functions = saved.text("burst", FUNCTIONS)
    stock_functions = saved.text("stock-burst", FUNCTIONS, STOCK)
    return markdown.wrap(
        f"On {saved.machines()}, the last of 10,000 HTTP calls arrived after {wording.span(own)} s, depending on the"
        f" shape of the burst. pg-boss and graphile-worker took {wording.span(peers)} s, with {wording.span(shares)} %"
        " of the processor time. They are faster with larger bursts or slower cores."
        f" Over HTTPS, Punctual took {https_ratio:.1f} times as long for one host, and {https_time} for 50 hosts."
        f" 10,000 empty functions took {functions}, and {stock_functions} with celery-redbeat."
    )


def picture():
    saved = Lookup()
    rows = []
    for system in (PUNCTUAL, *OTHERS):
        entry = saved.entry("peers-instant", ARRIVAL, system)
        values = entry.get("values", [entry["median"]])
        rows.append(Row(name=ARRIVAL, unit=entry["unit"], system=system, values=values))
    return chart.draw(rows)


def peers(saved):
    rows = []
    for title, benchmark, shape, others in SHAPES:
        own = saved.delay(benchmark, shape.arrival_name)
        cells = dict.fromkeys(OTHERS, "")
        for system in others:
            cells[system] = saved.text(benchmark, shape.arrival_name, system)
        rows.append([title, own, *cells.values(), f"`{benchmark}`"])
    return markdown.table(["burst", "Punctual", *OTHERS, "benchmark"], rows)


def preloading(saved):
    preloaded = saved.text("http-no-preload", ARRIVAL)
    fired = saved.text("http-no-preload", ARRIVAL, "no preloading")
    return f"Without preloading, 10,000 calls took {fired} instead of {preloaded}."


def processor_time(saved):
    rows = []
    for title, kind, system in PROCESSES:
        rows.append([title, saved.text("peers-instant", f"{PROCESSOR}, {kind}", system)])
    return markdown.table(["processes", "time per call"], rows)


def functions(saved):
    rows = []
    for title, benchmark, name in (
        ("10,000 empty functions at once", "burst", FUNCTIONS),
        ("2,000 functions of 20 ms, on two processes", "burst-20ms", "burst of 2,000 that sleep 20 ms: last started"),
    ):
        own = saved.delay(benchmark, name)
        stock = saved.text(f"stock-{benchmark}", name, STOCK)
        rows.append([title, own, stock, f"`{benchmark}`"])
    return markdown.table(["work", "last start", "stock Celery", "benchmark"], rows)


def https(saved):
    figures = (("http-burst", ARRIVAL), HTTPS_ONE_HOST, HTTPS_50_HOSTS)
    rows = [["median", *(saved.delay(*figure) for figure in figures)]]
    ranges = [saved.spread(*figure) for figure in figures]
    if any(ranges):
        rows.append(["range", *ranges])
    headings = ["last arrival of 10,000 calls", "HTTP to one host", "HTTPS to one host", "HTTPS to 50 hosts"]
    return markdown.table(headings, rows)
