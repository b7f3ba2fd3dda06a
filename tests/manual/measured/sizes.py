"""The figures of the pages on scaling and shards."""

from manual import markdown

BUSY_CORES = 8 * 0.6
"""The cores of a PostgreSQL server for which the capacity is calculated."""


def ten_million(saved):
    name = "10,000,000 tasks"
    rows = []
    for title, phase in (
        ("empty at startup", "start"),
        ("flushed during the rebuild", "first loss"),
        ("flushed after the rebuild", "second loss"),
    ):
        slots = saved.count("size-10m", f"{name}, {phase}: due")
        missed = saved.count("size-10m", f"{name}, {phase}: not run within 10 s")
        delays = [saved.delay("size-10m", f"{name}, {phase}: lateness {each}") for each in ("p50", "p99", "worst")]
        rows.append([title, slots, missed, *delays])
    headings = ["Redis", "runs due", "not started within 10 s", "median delay", "p99 delay", "worst delay"]
    table = markdown.table(headings, rows)
    minutes = saved.median("size-10m", f"{name}: rebuild") / 60
    memory = saved.text("size-10m", f"{name}: memory of Redis")
    return f"{table}\n\nRebuilding the schedule took {minutes:.0f} minutes, after which Redis used {memory} of memory."


def shards(saved):
    rows = []
    for count, name in ((1, "1 shard"), (2, "2 shards"), (4, "4 shards")):
        milliseconds = saved.median("shards", f"{name}, 100/s: busiest server, processor per run")
        share = 100
        if count > 1:
            share = saved.median("shards", f"{name}, 100/s: busiest server, share of one shard")
        capacity = BUSY_CORES * 1000 / milliseconds // 100 * 100
        rows.append([str(count), f"{milliseconds:.2f} ms", f"{share:.0f} %", f"{capacity:,.0f} runs per second"])
    headings = ["shards", "CPU time of the busiest server per run", "relative to one shard", "calculated capacity"]
    return markdown.table(headings, rows)


def split(saved):
    pause = saved.text("shards-split", "split of 100,000 tasks into two shards: pause")
    return f"Dividing 100,000 tasks between two shards takes {pause}, if the copy of the database already exists."
