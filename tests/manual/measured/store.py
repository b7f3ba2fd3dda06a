"""The saved results of `script/bench` and `script/drill`, from which the manual's figures are generated.

Each file maps the name of a benchmark or fault to its latest result. All results of a table are from one machine.

If the design changes, delete the results that it outdates: a row without a result is left out.
"""

import json
import os
import platform
import re
import shlex
from pathlib import Path

import psutil

from manual.markdown import ROOT
from punctual.cli import version

BENCH = ROOT / "docs/measurements/bench.json"
DRILL = ROOT / "docs/measurements/drill.json"
MACHINES = ROOT / "docs/measurements/machines.json"

CPU_INFO = Path("/proc/cpuinfo")


def load(path):
    if not path.exists():
        return {}
    return json.loads(path.read_text("utf-8"))


def save(path, name, result, unrelated=()):
    """Replace the result of one benchmark or fault, and keep the others of the same machine.

    Those of another machine are dropped, because a reader would compare the rows of a table. `unrelated` names the
    results of other tables, which stay.
    """
    results = load(path)
    for key in results.keys() - unrelated:
        if results[key]["machine"] != result["machine"]:
            del results[key]
    results[name] = result
    text = json.dumps(dict(sorted(results.items())), indent=1, ensure_ascii=False)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text + "\n", "utf-8")


def origin(program, arguments):
    """Return the machine, release and command of this run. Files are left out, because paths may name a person."""
    command = [program]
    words = iter(arguments)
    for word in words:
        if word in {"--json", "--chart"}:
            next(words)
        elif not word.startswith(("--json=", "--chart=")):
            command.append(word)
    return {"machine": machine(), "release": release(), "command": shlex.join(command)}


def release():
    """Return the release that this code is or will become."""
    return version.read().partition(".dev")[0]


def machine():
    """Describe this machine without its host name."""
    return {"processor": _processor(), "cores": _cores()}


def _processor():
    text = CPU_INFO.read_text() if CPU_INFO.exists() else ""
    model = re.search(r"^model name\s*: (.+)$", text, re.MULTILINE)
    if not model:
        return platform.machine()
    name = re.sub(r"\(R\)|\(TM\)|\bCPU\b|\b(\d+-Core )?Processor\b", "", model[1])
    name = re.sub(r"@ (\d+\.\d)\d*GHz", r"at \1 GHz", name)
    return " ".join(name.split())


def _cores():
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return psutil.cpu_count()
