"""Runs a benchmark of this checkout on the product code of any commit, in a process with its own databases."""

import compileall
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench import environment, scale
from bench.figures import Figure
from drill import previous_release


def extract(commit: str, folder: Path) -> Path:
    """Extract a commit to a new folder, with the tests of this checkout. May raise StartError."""
    previous_release.extract(folder, commit)
    has_same_packages = (folder / "deploy/server").is_dir()  # or else today's benchmarks cannot import its modules
    if has_same_packages:
        shutil.rmtree(folder / "tests")
    compileall.compile_dir(folder, quiet=2)  # or else its first round would include the compiling
    if has_same_packages:
        (folder / "tests").symlink_to(environment.ROOT / "tests")
    (folder / ".git").write_text(f"gitdir: {_git_folder()}\n")  # some benchmarks extract a release
    return folder


def measure(code: Path, arguments: Sequence[str]) -> list[Figure]:
    """Run one round on the code in this folder. Raise NotReached if it fails."""
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(code), str(code / "tests")])}
    with tempfile.TemporaryDirectory() as folder:
        results = Path(folder, "figures.json")
        output = "--tiny" if scale.is_tiny() else f"--json={results}"
        command = [sys.executable, "-m", "bench", *arguments, "--rounds=1", output]
        # in its own session, because a second signal would interrupt its clean-up
        with subprocess.Popen(command, cwd=code, env=env, stdout=subprocess.DEVNULL, start_new_session=True) as process:
            try:
                process.wait()
            finally:
                process.terminate()
                process.wait()
        if process.returncode:
            raise environment.NotReached(f"it ended with status {process.returncode}")
        if scale.is_tiny():
            return []
        return read(results)


def read(path: Path) -> list[Figure]:
    """Return the figures of a file that `--json` wrote."""
    measured = []
    for row in json.loads(path.read_text("utf-8")):
        measured += [
            Figure(name=row["name"], value=each, unit=row["unit"], system=row["system"]) for each in row["values"]
        ]
    return measured


def _git_folder() -> str:
    command = ["git", "-c", f"safe.directory={environment.ROOT}", "rev-parse", "--absolute-git-dir"]
    return subprocess.check_output(command, cwd=environment.ROOT, text=True).strip()
