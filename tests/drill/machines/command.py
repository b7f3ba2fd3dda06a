"""The command line of `script/drill --machines`."""

import argparse
import os
import sys
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Any

from manual.measured import machines, store

from deploy.server.supervisor import StartError, interrupts
from drill.machines import cluster, network, results
from drill.machines.scenarios import SCENARIOS
from drill.machines.trial import Scenario, Trial
from drill.stack import ROOT

INTERRUPTED = 130
LOGS = ROOT / "tests/artifacts/machines"


def main() -> int:
    """Run the trials. Return 1 if one has failed, 130 if the drill was interrupted."""
    options = _parser().parse_args()
    if options.list:
        print("\n".join(f"{row.name:<20} {row.trials} trials   {row.event}" for row in SCENARIOS))
        return 0
    if os.geteuid() != 0:
        sys.exit("drill: --machines creates network namespaces. Run it as root.")
    scenarios = plan(options.only, options.trials, options.hold)
    try:
        for version in {scenario.rabbitmq for scenario in scenarios}:
            cluster.install(version)
    except StartError as exc:
        sys.exit(f"drill: {exc}")
    network.isolate()
    network.create()
    os.umask(0o22)  # the stores have their own accounts
    interrupts.interrupt_on_signal()
    rows: dict[str, dict[str, Any]] = {}
    code = 0
    try:
        for scenario, summary in _run(scenarios):
            if summary is None or not summary["passed"]:
                code = 1
            if summary is None:
                continue
            rows.setdefault(scenario.name, _row(scenario, []))["trials"].append(summary)
            if options.save:
                save(scenario, summary)
    except KeyboardInterrupt:
        code = INTERRUPTED
    print(machines.describe(rows))
    print(f"\n{sum(len(row['trials']) for row in rows.values())} of {len(scenarios)} trials have a result.")
    return code


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="script/drill", description="Lose one of three machines, and check every slot."
    )
    parser.add_argument("--machines", action="store_true", required=True, help="choose this drill")
    names = [row.name for row in SCENARIOS]
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help="run these faults")
    parser.add_argument("--trials", type=int, metavar="N", help="inject each fault N times")
    parser.add_argument("--list", action="store_true", help="list the faults and exit")
    either = parser.add_mutually_exclusive_group()
    either.add_argument("--hold", type=float, metavar="SECONDS", help="repair each fault after this time")
    either.add_argument(
        "--save", action="store_true", help="keep each fault's latest trials for `script/docs generate`"
    )
    return parser


def plan(names: Sequence[str], trials: int | None, hold: float | None) -> list[Scenario]:
    """Return one entry per trial. Each RabbitMQ version is set up once, and first trials precede second ones."""
    by_name = {row.name: row for row in SCENARIOS}
    rows = [by_name[name] for name in names]
    versions = [row.rabbitmq for row in rows]
    numbered = [(number, row) for row in rows for number in range(trials or row.trials)]
    numbered.sort(key=lambda entry: (versions.index(entry[1].rabbitmq), entry[0]))
    return [replace(row, hold=hold or row.hold, trials=max(row.trials, trials or 0)) for _, row in numbered]


def save(scenario: Scenario, summary: dict[str, Any]) -> None:
    """Add a trial to the saved ones of its fault, and drop the oldest if there are enough."""
    saved = store.load(store.MACHINES).get(scenario.name)
    trials = [summary]
    if saved and saved["machine"] == store.machine() and saved["release"] == store.release():
        trials = [*saved["trials"], summary]
    store.save(store.MACHINES, scenario.name, _row(scenario, trials[-scenario.trials :]))


def _row(scenario: Scenario, trials: list[dict[str, Any]]) -> dict[str, Any]:
    origin = {"machine": store.machine(), "release": store.release()}
    return origin | {"event": scenario.event, "counts_from": scenario.counts_from, "trials": trials}


def _run(scenarios: Sequence[Scenario]) -> Iterator[tuple[Scenario, dict[str, Any] | None]]:
    """Yield the figures of each trial, or None if it could not be completed."""
    logs = LOGS / time.strftime("%Y%m%d-%H%M%S")
    current = None
    with ExitStack() as exit_stack:
        for number, scenario in enumerate(scenarios, 1):
            folder = logs / f"{number}-{scenario.name}"
            folder.mkdir(parents=True)
            _log(f"trial {number} of {len(scenarios)}; its logs are in {folder.relative_to(ROOT)}")
            try:
                if current is None or current.rabbitmq != scenario.rabbitmq:
                    exit_stack.close()
                    _log(f"setting up three machines with RabbitMQ {scenario.rabbitmq}")
                    current = exit_stack.enter_context(cluster.running(logs, scenario.rabbitmq))
                    _log("the stores are ready")
                trial = Trial(current, scenario, folder, _log)
                trial.run()
                summary = results.judge(trial)
                _report(trial, summary)
                if not trial.is_cluster_usable:
                    current = None
            except Exception:  # noqa: BLE001 - a fault that cannot be injected must not end the drill
                _log(f"{scenario.name}: NO RESULT\n{traceback.format_exc()}")
                current, summary = None, None
            yield scenario, summary


def _report(trial: Trial, summary: dict[str, Any]) -> None:
    verdict = "kept" if summary["passed"] else f"BROKEN: {'; '.join(trial.result.broken)}"
    numbers = ", ".join(f"{name} {value}" for name, value in summary.items() if name not in {"passed", "broken"})
    text = "\n    ".join([f"{trial.scenario.name}: {verdict}", numbers, *results.details(trial)])
    (trial.logs / "report.txt").write_text(text + "\n")
    _log(text)


def _log(line: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} drill: {line}", file=sys.stderr, flush=True)
