"""Hides Punctual's files from git in a folder that may belong to the user's repository."""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

HEADING = "# Secrets, data and logs of Punctual"


def add(folder: Path, patterns: Sequence[str]) -> None:
    """Make git ignore these paths of a folder. An existing `.gitignore` is never changed."""
    file = folder / ".gitignore"
    if not os.path.lexists(file):
        file.write_text(_lines("", patterns), encoding="utf-8")
        return
    try:
        present = set(file.read_text(encoding="utf-8", errors="replace").splitlines())
        missing = [pattern for pattern in patterns if not present & {"*", f"/{pattern}"}]
        if missing:
            _exclude(folder, missing)
    except (OSError, subprocess.CalledProcessError):  # no git, no repository yet, or another account's
        print(
            f"punctual: warning: git may not ignore the secrets and data in {folder}. Before you commit,"
            f" add these lines to {file}: {' '.join(f'/{pattern}' for pattern in patterns)}",
            file=sys.stderr,
        )


def add_later(folder: Path, pattern: str) -> None:
    """Like `add`, but extend a `.gitignore` that Punctual has written."""
    file = folder / ".gitignore"
    text = file.read_text(encoding="utf-8", errors="replace") if file.is_file() and not file.is_symlink() else ""
    if text.startswith(HEADING) and f"/{pattern}" not in text.splitlines():
        with file.open("a", encoding="utf-8") as output:
            output.write(f"/{pattern}\n" if text.endswith("\n") else f"\n/{pattern}\n")
    add(folder, [pattern])


def _exclude(folder: Path, patterns: Sequence[str]) -> None:
    """Append to the list of ignored files that belongs to this clone and is never committed."""
    file = folder / _git(folder, "rev-parse", "--git-path", "info/exclude")
    prefix = re.sub(r"[][*?\\]", r"\\\g<0>", _git(folder, "rev-parse", "--show-prefix"))
    lines = os.fsencode(_lines(prefix, patterns))
    if file.exists() and lines in file.read_bytes():
        return
    file.parent.mkdir(exist_ok=True)
    with file.open("ab") as output:
        output.write(b"\n" + lines)
    print(f"punctual: added Punctual's files to {file.resolve()}, so that git ignores them", file=sys.stderr)


def _lines(prefix: str, patterns: Sequence[str]) -> str:
    return f"{HEADING}\n" + "".join(f"/{prefix}{pattern}\n" for pattern in patterns)


def _git(folder: Path, *arguments: str) -> str:
    output = subprocess.run(["git", *arguments], cwd=folder, capture_output=True, check=True).stdout  # noqa: S607
    return os.fsdecode(output).removesuffix("\n")
