"""The command line of `script/test`, which prepares the environment and calls `python -m suite`."""

import argparse
import os
import subprocess
import sys
import time
from contextlib import ExitStack

import given_servers
import levels

from app import machine
from deploy.server import supervisor
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import data_files, interrupts
from suite import ROOT, branch_coverage, changes, pauses, phases, plan, reports, summary

LOGS = ROOT / ".data/tests"


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="script/test",
        description="Run the quick tests. With DRILL=1, run all levels.",
        epilog="If the first argument is none of these options, all go to one pytest process; -h lists its options.",
        add_help=False,
    )
    add = parser.add_argument
    add("--help", action="help", help="show this text")
    add("--yes", action="store_true", help="use sudo if servers must be installed; must come first")
    add("--level", type=lambda text: text.split(","), help=f"only these, with commas: {', '.join(levels.LEVELS)}")
    add("--full", action="store_true", help="the levels quick, ci and full")
    add("--part", help="a part of --full, without the linters: stacks, others, or a share such as 2/4")
    add("--changed", nargs="?", const="HEAD", metavar="REVISION", help="the tests for changes since REVISION (HEAD)")
    add("--pauses", action="store_true", help=f"pause busy processes at random, for up to {pauses.MAX_PAUSE} s")
    add("paths", nargs="*", metavar="PATH", help="after an option: only these test files or folders, and no linters")
    options = parser.parse_args()
    if not levels.LEVELS.keys() >= set(options.level or ()):
        parser.error(f"--level names an unknown level. Choose from {', '.join(levels.LEVELS)}.")
    return options


def choose_levels(options):
    if options.full or (options.part and not options.level):
        return ["quick", "ci", "full"]
    if options.level:
        return options.level
    if options.changed:
        return ["quick", "ci"]
    if "DRILL" in os.environ:
        return list(levels.LEVELS)
    return ["quick"]


def choose_files(options):
    try:
        files = plan.part(options.part or "1/1")
    except ValueError:
        sys.exit(f"script/test: unknown part {options.part}. Use stacks, others, or a share such as 2/4.")
    named = set()
    for path in options.paths:
        found = {file for file in files if (ROOT / file).is_relative_to((ROOT / path).resolve())}
        if not found:
            sys.exit(f"script/test: {path} has no test file. Name a file or folder, such as tests/unit.")
        named |= found
    return sorted(named) or files


def choose_changed(revision):
    """Return the test files that concern the changes, and those of them that were edited."""
    try:
        changed = changes.changed_files(revision)
    except subprocess.CalledProcessError as exc:
        sys.exit(f"script/test: cannot list the changes since {revision}: {exc.stderr.strip()}")
    if not changed:
        print(f"No file has changed since {revision}. To test commits, name an earlier revision: --changed HEAD~1")
    chosen = {plan.MAIN_JOB}
    for file in changed:
        tests = changes.tests_of(file)
        if not tests:
            print(f"No test imports {file} or is named after it. Name its tests, or run .ci/run.")
        chosen |= tests
    return chosen, chosen.intersection(changed)


def run(chosen_phases, arguments, *, with_lint):
    """Return the reports of all phases, and a line with the duration of each."""
    found, times = [], []
    lint_log = LOGS / "lint.log"
    with ExitStack() as stack:
        if with_lint:
            log = stack.enter_context(lint_log.open("wb"))
            lint = stack.enter_context(phases.running(["script/lint"], stdout=log, stderr=log))
        variables = stack.enter_context(phases.servers(max((phase.processes for phase in chosen_phases), default=0)))
        for phase in chosen_phases:
            if with_lint and phase.name != "in-process":  # stacks need the cores
                lint.wait()
            summary.print_heading(phase.name)
            began = time.monotonic()
            found += phases.run(phase, variables, LOGS, arguments)
            times.append(f"{time.monotonic() - began:6.0f}  {phase.name}")
        if with_lint and lint.wait():
            summary.print_section("script/lint", [lint_log.read_text(encoding="utf-8", errors="replace")])
            found.append(reports.failure("script/lint", f"exit code {lint.returncode}"))
    if not any(report.outcome in {"passed", "failed", "skipped"} for report in found):
        found.append(reports.failure("script/test", "these files have no test of these levels; try --full"))
    return found, times


def main():
    given_servers.forget_foreign()
    options = parse_arguments()
    chosen_levels, files, arguments = choose_levels(options), choose_files(options), ["tests"]
    if options.changed:
        chosen, edited = choose_changed(options.changed)
        files = sorted(chosen.intersection(files))
        print("Running:", *files, sep="\n  ")
        chosen_levels.append("(full and edited)")
        arguments += [f"--edited={file}" for file in edited]
    if chosen_levels == ["quick"]:
        files = list(filter(levels.may_have_quick_tests, files))
    if "release" in chosen_levels:
        os.environ["DRILL"] = "1"
    with_lint = "ci" in chosen_levels and not options.part and not options.paths
    interrupts.interrupt_on_signal()
    with data_files.lock_folder(LOGS), ExitStack() as stack:  # a second run would replace the reports of the first
        embedded_stores.fetch_programs(LOGS, {"database", "redis"}, yes=options.yes)
        paused = stack.enter_context(pauses.at_random()) if options.pauses else []
        found, times = run(plan.divide(files, chosen_levels, machine.processors()), arguments, with_lint=with_lint)
    if paused:
        print(f"Paused processes {len(paused)} times, for {sum(paused):.0f} s in all.")
    if "COVERAGE_FILE" in os.environ:
        branch_coverage.report()
    summary.print_section("slow or cancelled statements", summary.messages(found, "statement"))
    summary.print_section("seconds of the slowest files", summary.slowest_files(found))
    summary.print_section("seconds of each phase", times)
    others = [f"the level {name}: {command}" for name, command in levels.LEVELS.items() if name not in chosen_levels]
    summary.print_section("left out", summary.messages(found, "skipped") + others)
    # last, because the record of a CI may keep only the end of the output
    failures = summary.messages(found, "failed")
    summary.print_section("result", [*failures, summary.count(found)])
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except supervisor.StartError as exc:
        sys.exit(f"script/test: {exc}")
    except KeyboardInterrupt:
        sys.exit(130)
