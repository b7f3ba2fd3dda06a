"""The command line of `script/test`, which prepares the environment and calls `python -m suite`."""

import argparse
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil

from app import machine
from deploy import embedded_stores
from deploy.local import supervisor
from deploy.local.supervisor import data_files, interrupts
from suite import ROOT, branch_coverage, changes, checkout, durations, jobs, plan, summary, tracing, usage

LOGS = ROOT / ".data/tests"

PROGRESS_INTERVAL = 60
POLL_INTERVAL = 0.25

MAX_NAMED = 10
"""The number of files that `--changed` names as left out."""


def parse_arguments():
    parser = argparse.ArgumentParser(
        prog="script/test",
        description="Check the code and run the quick tests. With DRILL=1, run all levels.",
        epilog="With any other arguments, run only pytest. `script/test -h` lists its options.",
    )
    parser.add_argument("--yes", action="store_true", help="use sudo if servers must be installed; must come first")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument(
        "--level",
        choices=["quick", "ci", "quick,ci", "release"],
        metavar="LEVEL",
        help="quick (the default), ci, quick,ci or release",
    )
    choice.add_argument(
        "--changed",
        nargs="?",
        const="HEAD",
        metavar="REVISION",
        help="run the linters, the main job, and the tests that concern the changes since REVISION (default: HEAD)",
    )
    choice.add_argument(
        "--save-durations",
        action="store_true",
        help="run the levels quick and ci, and record the seconds by which the files are distributed",
    )
    choice.add_argument(
        "--save-usage",
        nargs="*",
        metavar="FILE",
        help="record for --changed which code these test files execute (default: all files without stacks)",
    )
    choice.add_argument(
        "--part",
        choices=["stacks", "others"],
        help="run the levels quick and ci of the files with stacks, or of all others; without the linters",
    )
    return parser.parse_args()


def choose_changed(revision, seconds):
    try:
        changed = checkout.changed_files(revision)
    except subprocess.CalledProcessError as exc:
        sys.exit(f"script/test: cannot list the changes since {revision}: {exc.stderr.strip()}")
    if not changed:
        print(f"No file has changed since {revision}. To test commits, name an earlier revision: --changed HEAD~1")
    chosen, left_out = changes.choose(changed, seconds, revision)
    print("Running:", *chosen, sep="\n  ")
    if left_out:
        print(f"Beyond the budget: {len(left_out)} files, and these are the closest:")
        for file in left_out[:MAX_NAMED]:
            print(f"  {file} ({seconds[file]:.0f} s)")
    for file in changed:
        if file not in seconds and not changes.rank(file, changes.changed_names(file, revision), seconds):
            print(f"No recorded test uses {file}. It may be new, or only tests with stacks use it: see .ci/run.")
    return {file: seconds[file] for file in chosen}


def find_brokers(groups):
    """Return the URL of a virtual host for each group, or empty texts for the embedded Redis."""
    count = max(1, sum(not group.is_alone for group in groups))
    brokers = os.environ.get("TEST_BROKERS", "").split() or [""] * count
    if len(brokers) < count:
        sys.exit(f"script/test: TEST_BROKERS has {len(brokers)} virtual hosts. Name {count}, one for each group.")
    return itertools.cycle(brokers)  # a group that runs alone comes last, when the first host is free again


def follow(started, until):
    """Print each failure and the progress, until the jobs have ended or `until` returns true."""
    began = time.monotonic()
    next_progress = PROGRESS_INTERVAL
    while True:
        running = [job.name for job in started if job.is_running()]
        for job in started:
            job.adjust_priority()
            for report in job.read_reports():
                if report.outcome == "failed":
                    print(report.message)
        if not running or until():
            return
        if time.monotonic() - began > next_progress:
            passed = sum(report.outcome == "passed" for job in started for report in job.reports)
            print(f"{next_progress:5} s: {passed} tests have passed; running: {', '.join(running)}")
            next_progress += PROGRESS_INTERVAL
        time.sleep(POLL_INTERVAL)


def run(groups, markers, checks, folder):
    """Run the groups and the checks at the same time. Return their jobs when all have ended."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    started = []
    try:
        for check in checks:
            started.append(jobs.Job(check, folder))
            started[-1].start(check.split())
        for group, broker in zip(groups, find_brokers(groups), strict=False):
            if group.is_alone:
                follow(started, until=lambda: False)
            job = jobs.Tests(group, folder)
            started.append(job)
            job.start_tests(["-m", markers], broker)
            if group is groups[0]:
                # Its imports compile the modules, which all groups would otherwise do at the same time.
                follow([job], until=lambda job=job: job.reports)
        follow(started, until=lambda: False)
    finally:
        for job in started:
            job.interrupt()
        for job in started:
            job.close()
    return started


def processor_seconds():
    """Return for how long the processors of this machine have worked."""
    times = psutil.cpu_times()
    return times.user + times.nice + times.system


def run_levels(levels, seconds, checks, cores):
    """Run the tests of these levels in the files of `seconds`, and print the times. Return the jobs."""
    began, processor_began = time.monotonic(), processor_seconds()
    folder = LOGS / levels[-1]
    ended = run(plan.divide(seconds, cores), " or ".join(levels), checks, folder)
    summary.print_logs(ended)
    if "COVERAGE_FILE" in os.environ:
        branch_coverage.report()
    summary.print_left_out(summary.reports_of(ended))
    summary.print_times(ended)
    used = processor_seconds() - processor_began
    print(f"{time.monotonic() - began:6.0f}  in all, with {used:.0f} s of processor time. Logs: {folder}\n")
    return ended


def chosen_levels(options):
    if options.level:
        return options.level.split(",")
    if options.changed or options.save_durations or options.part:
        return ["quick", "ci"]
    if "DRILL" in os.environ:
        return ["quick", "ci", "release"]
    return ["quick"]


def run_all(options):
    """Return the jobs of all chosen levels."""
    files = plan.all_files()
    levels = chosen_levels(options)
    ended = []
    if concurrent := [level for level in levels if level != "release"]:
        seconds = durations.load(files, concurrent)
        checks = ["script/lint"] if "quick" in levels else []
        if options.changed:
            seconds = choose_changed(options.changed, seconds)
        if options.part:
            seconds = {file: seconds[file] for file in plan.part(options.part)}
            checks = []
        ended += run_levels(concurrent, seconds, checks, machine.processors())
    if "release" in levels:  # its faults need the machine alone
        os.environ["DRILL"] = "1"
        ended += run_levels(["release"], dict.fromkeys(files, 0), [], cores=1)
    return ended


def save_usage(files):
    """Run test files under coverage.py, and record the code that they execute. Return the jobs."""
    measurable = plan.part("others")
    files = [os.path.relpath(file, ROOT) for file in files] or measurable
    if unknown := sorted(set(files) - set(measurable)):
        sys.exit(f"script/test: {unknown[0]} is no test file without stacks. Name files such as {measurable[0]}.")
    levels = ["quick", "ci"]
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(tracing.environment(folder))
        ended = run_levels(levels, durations.load(files, levels), [], machine.processors())
        passed = {report.file for report in summary.reports_of(ended) if report.outcome == "passed"}
        passed -= {report.file for report in summary.reports_of(ended) if report.outcome == "failed"}
        usage.save(usage.read_traces(Path(folder), passed))
    print(f"Recorded {len(passed)} of {len(files)} files in {usage.FILE.relative_to(ROOT)}.")
    return ended


def main():
    options = parse_arguments()
    interrupts.interrupt_on_signal()
    with data_files.lock_folder(LOGS):  # a second run would delete the logs and reports of the first
        embedded_stores.fetch_programs(LOGS, {"database", "redis"}, yes=options.yes)
        ended = run_all(options) if options.save_usage is None else save_usage(options.save_usage)
    reports = summary.reports_of(ended)
    failures = [line for job in ended for line in job.failures()]
    if options.save_durations and failures:
        print("The durations are not saved, because a failure changes them.")
    elif options.save_durations:
        durations.save(plan.all_files(), reports)
    # last, because the record of a CI may keep only the end of the output
    print(*failures, summary.count(reports, failures), sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except supervisor.StartError as exc:
        sys.exit(f"script/test: {exc}")
    except KeyboardInterrupt:
        sys.exit(130)
