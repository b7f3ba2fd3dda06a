"""The tables of the page on reliability. Every saved result of the drill appears in one of them."""

from manual import markdown
from manual.measured import store, wording

PREFIXED_GROUPS = ("burst", "calls", "commands", "reconnect", "shards", "shortage", "start")
"""Tables whose faults are named `GROUP: FAULT`."""

GROUPS = (*PREFIXED_GROUPS, "steps", "upgrades", "servers")

UPGRADES = ("every process replaced", "upgrade from the previous release")

EVENTS = {
    "start: app deployed": "the app's busy worker has fetched 5 deferred calls, and is replaced; each must run once",
    "start: beat killed amid deferred calls": "a beat dies as the first of 60 calls starts; each must run once",
    "start: retry cancelled": "a call that waits for `self.retry` is cancelled and deleted; it must not start again",
    "start: target added": "one of two workers lacks the target of 20 runs; each must run once",
    "start: worker frozen": "one of two workers freezes while functions wait; 20 HTTP calls must start",
    "start: workers away": "slots with `catchup: all` pass, then their token is replaced; all must use the new token",
    "shortage: PostgreSQL slow": "each round trip takes 0.2 s longer, for 60 s",
    "shortage: disk of PostgreSQL full": "no space for 15 s",
    "shortage: worker killed while PostgreSQL is slow": "its long job must start again within 40 s; the delay is that"
    " of other runs",
    "shortage: worker with 1 GB": "it gets functions that need 3 GB together, which must wait; the delay is that of"
    " other runs",
    "shards: leader killed": "once in each shard",
}


def setups():
    """Return the list of machines and commands, to whose numbers the tables refer."""
    lines = []
    for number, (machine, command) in enumerate(_setups(), start=1):
        method = f"`{command}`" if command else "single runs of a changed scenario"
        lines.append(f"{number}. {machine}: {method}")
    return "\n".join(lines)


def table(group):
    """Return the table of a group, followed by its missed bounds and notes."""
    results = store.load(store.DRILL)
    names = sorted((name for name in results if _group(name) == group), key=str.lower)
    rows = [_cells(name, results[name]) for name in names]
    headings = ["fault", "event", "repeated", "max delay of spared runs", "max delay", "bound", "setup"]
    headings = [heading for heading in headings if any(row[heading] for row in rows)]
    text = markdown.table(headings, [[row[heading] for heading in headings] for row in rows])
    remarks = []
    for name in names:
        if remark := _remark(results[name]):
            item = f"- “{_title(name)}”: {remark}"
            remarks.append(markdown.wrap(item, indent="  "))
    return "\n\n".join([text, "\n".join(remarks)]).strip()


def _group(name):
    prefix = name.partition(": ")[0]
    if prefix in PREFIXED_GROUPS:
        return prefix
    if name.startswith("worker fails at"):
        return "steps"
    if name in UPGRADES:
        return "upgrades"
    return "servers"


def _title(name):
    return name.removeprefix(f"{_group(name)}: ")


def _cells(name, result):
    title = _title(name)
    if not result["passed"]:
        title = f"**{title}**"
    delay = _delay(result, result["bound"])
    if second := result.get("second_run"):
        delay += f" ({_delay(second, result['bound'])} with setup {_setup_number(second)})"
    spared = ""
    if "worst_spared" in result:
        spared = f"{result['worst_spared']:.1f} s"
    return {
        "fault": title,
        "event": EVENTS.get(name, ""),
        "repeated": str(result.get("repeated", "")),
        "max delay of spared runs": spared,
        "max delay": delay,
        "bound": _bound(result["bound"]),
        "setup": str(_setup_number(result)),
    }


def _delay(result, bound):
    """Return the delays that the bound limits."""
    parts = []
    if "worst" in bound:
        parts.append(_seconds(result.get("worst"), bound["worst"]))
    if "p99" in bound:
        parts.append(f"p99 {_seconds(result.get('p99'), bound['p99'])}")
    if "after_repair" in bound:
        parts.append(_seconds(result.get("after_repair"), bound["after_repair"]))
    if not parts:
        return f"{_seconds(result.get('after_repair'))} after"
    return ", ".join(parts)


def _seconds(value, limit=None):
    if value is None:
        return "unknown"
    if limit is not None and value > limit:
        return f"**{value:.1f} s**"
    return f"{value:.1f} s"


def _bound(bound):
    words = {"worst": "{:g} s", "p99": "p99 {:g} s", "after_repair": "{:g} s after"}
    parts = [text.format(bound[kind]) for kind, text in words.items() if kind in bound]
    return ", ".join(parts) or "none lost"


def _remark(result):
    sentences = []
    if broken := result.get("broken"):
        sentences.append(f"**Missed:** {'; '.join(broken)}.")
    if not result["passed"] and "late" in result:
        sentences.append(f"{result['late']:,} of {result['slots']:,} slots started late.")
    if not result["passed"] and "lost" in result:
        sentences.append(f"{result['lost']:,} were lost, and {result['doubled']:,} doubled.")
    if "note" in result:
        sentences.append(result["note"])
    return " ".join(sentences)


def _setup(result):
    return wording.machine(result["machine"]), result["command"] or ""


def _setups():
    found = set()
    for result in store.load(store.DRILL).values():
        found.add(_setup(result))
        if "second_run" in result:
            found.add(_setup(result["second_run"]))
    return sorted(found, key=lambda setup: (not setup[1], setup))


def _setup_number(result):
    return _setups().index(_setup(result)) + 1
