"""The table of the page on reliability. It has every saved result of the drill."""

from manual import markdown
from manual.measured import store, wording

EVENTS = {
    "leader killed": "the leading beat is killed while it fires 200 tasks",
    "leader paused": "the leading beat freezes, and later resumes",
    "worker killed": "one of two workers is killed while it executes long jobs",
    "link of beat cut or silent": "all beats lose their connection to a server",
    "PostgreSQL gone": "the server is stopped and restarted",
    "queue purged": "RabbitMQ loses the messages of waiting runs",
    "RabbitMQ gone": "the server is stopped and restarted",
    "Redis emptied": "Redis loses the whole schedule",
    "Redis gone": "the server is stopped and restarted",
    "PostgreSQL failing over": "a standby replaces the primary",
    "RabbitMQ losing a node": "one node of a three-node cluster fails",
    "Redis failing over": "Sentinel replaces the master",
    "Redis failing over at a lease": "Sentinel replaces the master just after a beat has acquired a lease",
    "upgrade from the previous release": "the database is migrated, and each process is replaced",
    "calls: worker killed": "one of two workers is killed while it waits for HTTP responses",
    "burst: 2 s before, leader killed": "the leading beat is killed while it prepares a burst of 4,000 requests",
    "burst: 2 s before, PostgreSQL gone": "PostgreSQL stops while a burst of 4,000 requests is being prepared",
    "burst: 2 s before, worker killed": "one of two workers is killed while it prepares a burst of 4,000 requests",
    "burst: leader killed": "the leading beat is killed just before 4,000 requests are due",
    "burst: link cut": "one of two workers loses PostgreSQL just before 4,000 requests are due",
    "burst: PostgreSQL gone": "PostgreSQL stops while 4,000 requests are starting",
    "burst: Redis emptied": "Redis is flushed just before 4,000 requests are due",
    "burst: worker killed during": "one of two workers is killed while 4,000 requests are starting",
    "start: app deployed": "the app's busy worker is replaced after it has prefetched 5 deferred calls",
    "start: beat killed amid deferred calls": "a beat dies as the first of 60 calls starts",
    "start: retry cancelled": "a call that waits for `self.retry` is cancelled and deleted",
    "start: target added": "one of two workers lacks the target of 20 runs",
    "start: worker frozen": "one of two workers freezes while functions wait, and 20 HTTP calls are due",
    "start: workers away": "no worker runs for 50 s, while tasks with `catchup: all` are due",
    "shortage: PostgreSQL slow": "each round trip takes 0.2 s longer, for 60 s",
    "shortage: disk of PostgreSQL full": "the disk is full for 15 s",
    "shortage: worker killed while PostgreSQL is slow": "the worker's long job must restart within 40 s",
    "shortage: worker with 1 GB": "the worker gets functions that need 3 GB in total, while other runs are due",
    "shards: leader killed": "the leading beat of each shard is killed once",
}

WORKERS_AWAY = "start: workers away"

HEADINGS = ("fault", "event", "runs due", "lost", "duplicated", "repeated", "worst delay", "bound")


def table():
    """Return the table, followed by its missed bounds, its machine and its commands."""
    results = store.load(store.DRILL)
    if not results:
        return "Not measured yet. Run `script/drill --save`."
    names = sorted(results, key=_order)
    ordered = [results[name] for name in names]
    parts = [wording.table(HEADINGS, [_cells(name, results[name]) for name in names], ordered)]
    for name in names:
        reasons = "; ".join(results[name]["broken"])
        if reasons:
            parts.append(markdown.wrap(f"**“{name}” missed its bound:** {reasons}."))
    if skipped := results.get(WORKERS_AWAY, {}).get("skipped_by_overlap"):
        section = "../guides/app-outages.md#what-happens-while-punctuals-workers-are-down"
        link = f"[no worker reads the reports of Celery apps]({section})"
        note = f"In “{WORKERS_AWAY}”, `overlap: skip` skipped {skipped:,} runs."
        parts.append(markdown.wrap(f"{note} That is expected while {link}."))
    commands = dict.fromkeys(results[name]["command"] for name in names)
    parts.append(f"{wording.origin(ordered)}, using RabbitMQ and these commands:")
    parts.append("\n".join(f"- `{command}`" for command in commands))
    return "\n\n".join(parts)


def _order(name):
    """Put the faults of a group, such as `burst: …`, after the others."""
    return ": " in name, name.lower()


def _cells(name, result):
    title = name if result["passed"] else f"**{name}**"
    counts = [_count(result.get(kind)) for kind in ("slots", "lost", "doubled", "repeated")]
    return [title, EVENTS.get(name, ""), *counts, _delay(result), _bound(result["bound"])]


def _count(value):
    return "unknown" if value is None else f"{value:,}"


def _delay(result):
    """Return the delays that the bound limits."""
    bound = result["bound"]
    if "worst" not in bound:
        return f"{_seconds(result.get('after_repair'), bound.get('after_repair'))} after recovery"
    text = _seconds(result.get("worst"), bound["worst"])
    if "p99" in bound:  # only older results have this bound
        text += f", p99 {_seconds(result.get('p99'), bound['p99'])}"
    return text


def _seconds(value, limit):
    if value is None:
        return "unknown"
    if limit is not None and value > limit:
        return f"**{value:.1f} s**"
    return f"{value:.1f} s"


def _bound(bound):
    words = {"worst": "{:g} s", "p99": "p99 {:g} s", "after_repair": "{:g} s after recovery"}
    parts = [text.format(bound[kind]) for kind, text in words.items() if kind in bound]
    return ", ".join(parts) or "none lost"
