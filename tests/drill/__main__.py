"""`script/drill` injects faults into a separate stack while tasks fall due, and prints the outcome of every slot."""

import argparse
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import given_servers
from manual.measured import store

from deploy.server.supervisor import StartError, interrupts
from drill import previous_release, report, runner, scenarios, servers, stack
from drill.faults import Fault
from drill.machines import command as machines
from drill.runner import Plan, Result

INTERRUPTED = 130


def main() -> int:
    """Run the drill. Return 1 if a bound was exceeded, 130 if it was interrupted."""
    if "--machines" in sys.argv:
        return machines.main()
    parser = _parser()
    options = parser.parse_args()
    if options.save and (options.soak or options.broker != "rabbitmq"):
        parser.error("the manual shows single faults with RabbitMQ; omit --soak and --broker, or --save")
    plan = replace(
        runner.FULL if options.full or options.soak else runner.SHORT, per_second=options.per_second, hits=options.hits
    )
    own_rabbitmq = options.broker == "rabbitmq" and servers.has_rabbitmq()
    if not own_rabbitmq:
        _log("the drill starts no RabbitMQ: skipping the faults that stop it")
    rows = scenarios.all_faults(options.seed, own_rabbitmq=own_rabbitmq)
    if not previous_release.is_there():
        _log("git or its history is missing: skipping the upgrade from the previous release")
        rows = [row for row in rows if not row.previous]
    if options.soak:
        return _drill([scenarios.soak(options.soak, options.seed, own_rabbitmq=own_rabbitmq)], plan, options)
    if options.list:
        print("\n".join(f"{row.name:<28} {len(row.variants) * row.hits:>3} hits   {row.bound}" for row in rows))
        return 0
    chosen = part_of(_chosen(rows, options.only, full=options.full), plan, options.part)
    return _drill(chosen, plan, options)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="script/drill", description="Inject faults into a stack and check every slot."
    )
    parser.add_argument("--full", action="store_true", help="run all faults, which takes about three hours")
    parser.add_argument("--machines", action="store_true", help="lose one of three machines; it has its own --help")
    parser.add_argument("--hits", type=int, metavar="N", help="with --full, inject each variant of a fault N times")
    parser.add_argument("--soak", type=int, metavar="MINUTES", help="run one load with a fault each minute")
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run the faults whose names start with these words")
    parser.add_argument(
        "--seed", type=int, default=int(time.time()), help="repeat the random choices of an earlier run"
    )
    parser.add_argument("--part", type=_fraction, default=(1, 1), metavar="1/2", help="run one of several equal parts")
    parser.add_argument("--per-second", type=float, default=20, metavar="N", help="runs that fall due each second")
    parser.add_argument("--broker", choices=("rabbitmq", "redis"), default="rabbitmq", help="the broker of the stack")
    parser.add_argument("--list", action="store_true", help="list the faults and exit")
    parser.add_argument("--markdown", action="store_true", help="print the table as Markdown")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all details to this file, and logs beside it")
    parser.add_argument(
        "--save", action="store_true", help="keep the results for `script/docs generate`; drop those of other machines"
    )
    return parser


def _fraction(text: str) -> tuple[int, int]:
    part, _, of = text.partition("/")
    if not 1 <= int(part) <= int(of):
        raise ValueError(text)
    return int(part), int(of)


def _chosen(rows: Sequence[Fault], only: Sequence[str] | None, *, full: bool) -> list[Fault]:
    if only:
        unknown = [name for name in only if not any(row.name.startswith(name) for row in rows)]
        if unknown:
            sys.exit(f"drill: unknown fault {unknown[0]!r}; --list shows all faults")
        return [row for row in rows if row.name.startswith(tuple(only))]
    return [row for row in rows if full or row.in_short_drill]


def part_of(rows: Sequence[Fault], plan: Plan, part: tuple[int, int]) -> list[Fault]:
    """Return one of several parts that take about the same time."""
    number, of = part
    parts: list[list[Fault]] = [[] for _ in range(of)]
    for row in sorted(rows, key=plan.seconds, reverse=True):
        min(parts, key=lambda rows: sum(map(plan.seconds, rows))).append(row)
    return [row for row in rows if row in parts[number - 1]]


def _drill(rows: Sequence[Fault], plan: Plan, options: argparse.Namespace) -> int:
    if options.broker == "redis":
        rows = [replace(row, stores=stack.redis_as_broker) for row in rows if row.stores is None]
    minutes = sum(map(plan.seconds, rows)) / 60
    _log(f"{len(rows)} faults, about {minutes:.0f} minutes, --seed {options.seed}")
    results: list[Result] = []
    logs = options.json.with_suffix(".logs") if options.json else None
    code = 0
    interrupts.interrupt_on_signal()
    if options.json:  # fail now, not after the first result
        options.json.parent.mkdir(parents=True, exist_ok=True)
    try:
        for result in runner.run(rows, plan, options.seed, _log, logs):
            results.append(result)
            _log(report.line(result))
            if options.json:
                report.write(results, options.json)
            if options.save:
                _save(result, options.seed)
    except KeyboardInterrupt:
        code = INTERRUPTED
    except StartError as exc:
        _log(str(exc))
        code = 1
    print(report.table(results, markdown=options.markdown))
    return code or int(not all(result.is_passed for result in results))


def _save(result: Result, seed: int) -> None:
    origin = store.origin("script/drill", sys.argv[1:])
    store.save(store.DRILL, result.fault, origin | {"seed": seed} | report.summary(result))


def _log(line: str) -> None:
    print(f"{datetime.now().astimezone():%H:%M:%S} drill: {line}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    given_servers.use_named()
    sys.exit(main())
