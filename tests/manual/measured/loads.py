"""The figures of all benchmarks other than bursts, for the pages on performance, scaling and shards."""

from bench.figures import PUNCTUAL, STOCK
from manual import markdown

RELEASE = "45c3071"
PREVIOUS = "e651ec8"

ORDINARY_WORK = (
    ("500 commands of 40 s", "commands", "500 commands of 40 s", "last start"),
    ("100 functions that wait 8 s", "functions", "100 functions of 8 s", "last start"),
    ("1,000 functions with `threaded=True` that wait 5 s", "threads", "1,000 threaded of 5 s", "last start"),
    (
        "20 calls, 6 s after 4,800 that hang on 20 other hosts",
        "hanging-20",
        "4,800 calls hang on 20",
        "20 healthy, 6 s later",
    ),
    (
        "20 calls, 12 s after 50,000 that hang on one other host",
        "hanging-50k",
        "50,000 calls hang on 1",
        "20 healthy, 12 s later",
    ),
    ("10,000 calls answered with 200", "succeeding", "10,000 calls answered with 200", "last arrival"),
    ("10,000 calls answered with 500", "failing", "10,000 calls answered with 500", "last arrival"),
)
"""The title of each row, its benchmark in the group `defaults`, its name there, and the figure of its last start."""

BUSY_CORES = 8 * 0.6
"""The cores of a PostgreSQL server for which the capacity is calculated."""


def steady(saved):
    rows = []
    for title, benchmark, system in (
        ("this release", "http-steady", PUNCTUAL),
        (f"release `{PREVIOUS}`", "http-steady-previous", PREVIOUS),
    ):
        median = saved.text(benchmark, "200 HTTP calls/s for 60 s: lateness p50", system)
        p99 = saved.text(benchmark, "200 HTTP calls/s for 60 s: lateness p99", system)
        rows.append([title, median, p99])
    return markdown.table(["200 HTTP calls per second", "median delay", "p99"], rows)


def ordinary_work(saved):
    rows = []
    for title, member, name, last_start in ORDINARY_WORK:
        benchmark = f"defaults-{member}"
        start = saved.delay(benchmark, f"{name}: {last_start}")
        if spread := saved.spread(benchmark, f"{name}: {last_start}"):
            start += f" ({spread})"
        unrelated = saved.delay(benchmark, f"{name}: unrelated task")
        memory = saved.text(benchmark, f"{name}: worker's memory")
        connections = saved.count(benchmark, f"{name}: worker's connections")
        rows.append([title, start, unrelated, memory, connections])
    return markdown.table(["due at once", "last start", "unrelated task", "worker's memory", "its connections"], rows)


def waiting(saved):
    written = saved.text("defaults-waiting", "2,000 waiting calls: WAL per second")
    name = "100,000 deferred calls: app's main process"
    own = saved.text("deferred", name)
    stock = saved.text("stock-deferred", name, STOCK)
    return markdown.wrap(
        f"2,000 waiting calls write {written} of WAL per second. With 100,000"
        " [deferred calls](../guides/celery.md#defer-calls), the main process of the app's worker uses"
        f" {own}, and {stock} with stock Celery."
    )


def requests_and_size(saved):
    rows = []

    def add(title, benchmark, name, system=PUNCTUAL, show=saved.text):
        rows.append([title, show(benchmark, name, system), f"`{benchmark}`"])

    add("processor time to read a task, against a bare Flask view", "rest", "rest: GET a task, against the bare view")
    add("the same to create a task", "rest", "rest: POST a task, against the bare view")
    add("lists, pages and chores, 1,000,000 tasks against 100,000: median", "growth", "growth: median ratio")
    add("the worst of them", "growth", "growth: worst ratio")
    add("p99 delay before a month of 1,000,000 runs is deleted", "retention", "50/s before: lateness p99")
    add("the same while it is deleted", "retention", "50/s while a month of 1,000,000 runs goes: lateness p99")
    add("time to refuse an oversized request", "inputs", "inputs: refuse request, worst")
    add("memory for that", "inputs", "inputs: refuse request, worst, memory")
    add("time to refuse YAML with over 1,000,000 values", "inputs", "inputs: refuse YAML, worst")

    name = "connected app, single calls: lateness p50"
    add("median start of a call in a connected app", "app-start", name)
    add("the same without claims", "app-start-released", name, RELEASE)
    name = "connected app, 2,000 calls at once: lateness worst"
    add("last start of 2,000 calls in an app with four processes", "app-burst", name, show=saved.delay)
    add("the same without claims", "app-burst-released", name, RELEASE, show=saved.delay)
    name = "from an end to the next start under a limit"
    add("median time from the end of a run to the next start under a full limit", "limit-gap", name)

    name = "start after seven days, 10,000 tasks"
    title = "time for 10,000 tasks, each due every minute, to catch up after seven days down"
    add(title, "recovery", f"{name}: all caught up, from the launch")
    title = "worst delay of new tasks during that recovery"
    add(title, "recovery", f"{name}, one-time tasks: lateness worst", show=saved.delay)
    title = "worst delay of the next slots of the 10,000 tasks"
    add(title, "recovery", f"{name}, their next slots: lateness worst", show=saved.delay)
    add("next slots that were skipped", "recovery", f"{name}: next slots skipped")

    name = "edit of a calendar with 100,000 tasks"
    add(f"{name}: all next slots are corrected", "calendar", f"{name}: all next slots corrected")
    title = "worst delay of 50 other runs per second during that edit"
    add(title, "calendar", f"{name}, 50 other runs/s for 200 s: lateness worst", show=saved.delay)
    return markdown.table(["measurement", "result", "benchmark"], rows)


def idle(saved):
    rows = []
    for title, benchmark, name in (
        ("`script/server`", "idle", "idle script/server"),
        ("the service", "idle", "idle service"),
        ("the service, ten minutes after 10,000 HTTP calls at once", "idle-after-burst", "service after a burst"),
    ):
        memory = saved.text(benchmark, f"{name}: memory of all")
        processor = saved.text(benchmark, f"{name}: processor time of all")
        rows.append([title, memory, processor])
    table = markdown.table(["server", "memory", "processor"], rows)
    delay = saved.delay("idle-hour", "service: first runs after an idle hour, delay")
    first_runs = f"After an hour without a task, an HTTP call and a command both reached their receiver within {delay}."
    return f"{table}\n\n{first_runs}"


def ten_million(saved):
    name = "10,000,000 tasks"
    rows = []
    for title, phase in (
        ("starts empty", "start"),
        ("emptied during the rebuild", "first loss"),
        ("emptied again", "second loss"),
    ):
        slots = saved.count("size-10m", f"{name}, {phase}: due")
        missed = saved.count("size-10m", f"{name}, {phase}: not run within 10 s")
        delays = [saved.delay("size-10m", f"{name}, {phase}: lateness {each}") for each in ("p50", "p99", "worst")]
        rows.append([title, slots, missed, *delays])
    table = markdown.table(["Redis", "slots", "not run within 10 s", "lateness p50", "p99", "worst"], rows)
    minutes = saved.median("size-10m", f"{name}: rebuild") / 60
    memory = saved.text("size-10m", f"{name}: memory of Redis")
    return f"{table}\n\nThe rebuild took {minutes:.0f} minutes and {memory} of Redis, which was then emptied again."


def shards(saved):
    rows = []
    for count, name in ((1, "1 shard"), (2, "2 shards"), (4, "4 shards")):
        milliseconds = saved.median("shards", f"{name}, 100/s: busiest server, processor per run")
        share = 100
        if count > 1:
            share = saved.median("shards", f"{name}, 100/s: busiest server, share of one shard")
        capacity = BUSY_CORES * 1000 / milliseconds // 100 * 100
        rows.append([str(count), f"{milliseconds:.2f} ms", f"{share:.0f} %", f"{capacity:,.0f} runs per second"])
    return markdown.table(["shards", "processor time per run", "share of one server", "capacity, calculated"], rows)


def split(saved):
    pause = saved.text("shards-split", "split of 100,000 tasks into two shards: pause")
    return f"Dividing 100,000 tasks takes {pause}, with an existing copy."
