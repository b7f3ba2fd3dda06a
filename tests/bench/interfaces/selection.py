"""The options that choose the sizes, groups and rows."""

import argparse
import json
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass

from bench import scale
from bench.interfaces.features import GROUPS

VARIABLE = "BENCH_INTERFACES"
"""Carries the choice to the benchmark, also in the child processes of `--against`."""


@dataclass(frozen=True, kw_only=True)
class Selection:
    sizes: Sequence[int] = (1, 10)
    groups: Sequence[str] = tuple(GROUPS)
    only: str = ""
    """A regular expression for the names of rows."""


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("options of interfaces")
    group.add_argument("--sizes", type=_sizes, help="multiples of 300 tasks and 30,000 runs (default: 1,10)")
    group.add_argument("--groups", type=_groups, help=f"some of {', '.join(GROUPS)}, separated by commas")
    group.add_argument("--only", type=_pattern, metavar="PATTERN", help="measure only rows that match, such as 'CLI$'")


def choose(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    given = {name: value for name in ("sizes", "groups", "only") if (value := getattr(options, name))}
    if not given:
        return
    if "interfaces" not in options.names:
        parser.error("--sizes, --groups and --only apply only to one benchmark; add the name interfaces")
    os.environ[VARIABLE] = json.dumps(given)


def chosen() -> Selection:
    given = json.loads(os.environ.get(VARIABLE, "{}"))
    if scale.is_tiny():
        given["sizes"] = [1]
    return Selection(**given)


def _sizes(text: str) -> list[int]:
    if not re.fullmatch(r"[1-9]\d*(,[1-9]\d*)*", text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of sizes, such as 1,10")
    return sorted(set(map(int, text.split(","))))


def _groups(text: str) -> list[str]:
    names = text.split(",")
    if unknown := set(names) - GROUPS.keys():
        raise argparse.ArgumentTypeError(f"unknown group {', '.join(sorted(unknown))}; --help lists the groups")
    return [name for name in GROUPS if name in names]


def _pattern(text: str) -> str:
    try:
        re.compile(text)
    except re.error as exc:
        raise argparse.ArgumentTypeError(f"{text!r} is not a regular expression: {exc}") from None
    return text
