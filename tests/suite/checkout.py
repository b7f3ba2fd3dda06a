"""The files of this checkout, as git sees them. Each function may raise CalledProcessError."""

import subprocess

from suite import ROOT


def all_files():
    return _list("ls-files", "-z", "--cached", "--others", "--exclude-standard")


def changed_files(revision):
    """Return the files that differ from a revision, including new ones."""
    changed = _list("diff", "--name-only", "--no-renames", "-z", "--end-of-options", revision, "--")
    new = _list("ls-files", "--others", "--exclude-standard", "-z")
    return sorted({*changed, *new})


def read(file):
    """Return the text of a file, which is empty if the file was deleted."""
    path = ROOT / file
    return path.read_text(encoding="utf-8", errors="replace") if path.is_file() else ""


def read_at(revision, file):
    """Return the text of a file in a revision, which is empty if the file is new."""
    try:
        return _git("show", "--end-of-options", f"{revision}:{file}")
    except subprocess.CalledProcessError:
        return ""


def _list(*words):
    return _git(*words).split("\0")[:-1]


def _git(*words):
    # in a container the files may belong to another user
    command = ["git", "-c", f"safe.directory={ROOT}", *words]
    return subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True, errors="replace").stdout
