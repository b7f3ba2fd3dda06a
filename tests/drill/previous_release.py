"""Finds the previous release and extracts its files."""

import subprocess
from pathlib import Path

from deploy.server.supervisor import StartError

ROOT = Path(__file__).parents[2]

RELEASES = "tests/releases/releases.txt"


def previous(root: Path = ROOT) -> str:
    """Return the newest release before this commit. Without the history, return the newest one."""
    names = (root / RELEASES).read_text().split()[::-1]
    earlier = (name for name in names if _git(root, "merge-base", "--is-ancestor", name, "HEAD^").returncode == 0)
    return next(earlier, names[0])


def is_there() -> bool:
    """Return whether its files are available, which needs git and a clone with history."""
    try:
        return _git(ROOT, "cat-file", "-e", f"{previous()}^{{commit}}").returncode == 0
    except OSError:
        return False


def extract(folder: Path, release: str | None = None) -> Path:
    """Extract its files, or those of another release, to a new folder and return the folder. May raise StartError."""
    release = release or previous()
    archive = _git(ROOT, "archive", "--format=tar", release)
    if archive.returncode:
        raise StartError(f"cannot extract release {release}: {archive.stderr.decode().strip()}")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return folder


def list_files(release: str, folder: str) -> list[str]:
    """Return the paths of a release's files below a folder."""
    listing = _git(ROOT, "ls-tree", "-r", "--name-only", release, folder)
    listing.check_returncode()
    return listing.stdout.decode().splitlines()


def _git(root: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
    # in a container the files may belong to another user
    command = ["git", "-c", f"safe.directory={root}", *words]
    return subprocess.run(command, cwd=root, check=False, capture_output=True)
