"""The figures of bursts: the README's headline, the chart, and their tables in the page on performance."""

from bench import chart, shapes
from bench.figures import PUNCTUAL, STOCK, Row
from manual import markdown
from manual.measured.lookup import Lookup

PEER = "pg-boss"

ARRIVAL = shapes.INSTANT.arrival_name
PROCESSOR = f"{shapes.INSTANT.name}: processor"
FUNCTIONS = "burst of 10,000: last started"

PLAIN = (
    ("10,000 at once", "peers-instant", shapes.INSTANT, shapes.INSTANT),
    ("the same under a limit that is never reached", "peers-instant", shapes.LIMITED, shapes.INSTANT),
    ("10,000 spread over one second", "peers-spread", shapes.SPREAD, shapes.SPREAD),
    ("20,000 at once", "peers-20k", shapes.DOUBLE, shapes.DOUBLE),
    ("100,000 at once", "peers-100k", shapes.HUGE, shapes.HUGE),
)
"""The title and benchmark of each row, Punctual's shape, and the shape of its peer."""

ENCRYPTED = (
    ("one host with HTTP/2", "peers-https", shapes.HTTP2, shapes.HTTPS),
    ("one host without", "peers-https", shapes.HTTPS, shapes.HTTPS),
    ("50 hosts with HTTP/2", "peers-https-50", shapes.HTTP2_50, shapes.HTTPS_50),
    ("50 hosts without", "peers-https-50", shapes.HTTPS_50, shapes.HTTPS_50),
)

PROCESSES = (
    ("Punctual's event loops", "calling processes", PUNCTUAL),
    ("the rest of its worker", "rest of the worker", PUNCTUAL),
    ("its beats", "beats", PUNCTUAL),
    ("its PostgreSQL", "PostgreSQL", PUNCTUAL),
    ("its RabbitMQ and Redis", "RabbitMQ and Redis", PUNCTUAL),
    ("all of Punctual", "all", PUNCTUAL),
    ("pg-boss with PostgreSQL", "all", PEER),
)


def headline(saved):
    with_http2 = saved.text("peers-https-50", shapes.HTTP2_50.arrival_name)
    without = saved.text("peers-https-50", shapes.HTTPS_50.arrival_name)
    peer = saved.text("peers-https-50", shapes.HTTPS_50.arrival_name, PEER)
    return markdown.wrap(
        f"On {saved.machines()}, the last of 10,000 HTTPS calls that were due at once reached its host after"
        f" {with_http2}. The calls went to 50 hosts. If these lacked HTTP/2, it took {without}, and {peer} with {PEER}."
    )


def picture():
    saved = Lookup()
    rows = []
    for system in (PUNCTUAL, PEER):
        entry = saved.entry("peers-instant", ARRIVAL, system)
        values = entry.get("values", [entry["median"]])
        rows.append(Row(name=ARRIVAL, unit=entry["unit"], system=system, values=values))
    return chart.draw(rows)


def peers(saved):
    rows = [[title, *_arrivals(saved, *figures)] for title, *figures in PLAIN]
    return markdown.table(["burst", "Punctual", PEER, "ratio"], rows)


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
    rows = []
    for title, benchmark, shape, peer_shape in ENCRYPTED:
        own_time = saved.text(benchmark, shape.processor_name)
        peer_time = saved.text(benchmark, peer_shape.processor_name, PEER)
        own_count = saved.count(benchmark, shape.connections_name)
        peer_count = saved.count(benchmark, peer_shape.connections_name, PEER)
        arrivals = _arrivals(saved, benchmark, shape, peer_shape)
        rows.append([title, *arrivals, f"{own_time} ({peer_time})", f"{own_count} ({peer_count})"])
    headings = ["10,000 calls to", "Punctual", PEER, "ratio", f"processor time per call ({PEER})"]
    return markdown.table([*headings, f"connections ({PEER})"], rows)


def _arrivals(saved, benchmark, shape, peer_shape):
    """Return the cells for the last arrival with Punctual and with its peer, and for their ratio."""
    own = (benchmark, shape.arrival_name)
    peer = (benchmark, peer_shape.arrival_name, PEER)
    return [saved.delay(*own), saved.text(*peer), f"{saved.median(*own) / saved.median(*peer):.2f}"]
