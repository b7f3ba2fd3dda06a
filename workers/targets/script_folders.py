"""The private folder of a script that Punctual writes for one run."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import punctual
from workers import programs
from workers.attempt import output
from workers.targets.commands import ProgramFailed

MAX_NAMES = 5


@contextmanager
def create(kind: str, files: dict[str, str], other_names: Sequence[str] = ()) -> Iterator[Path]:
    """Yield a folder with these files. Afterwards delete only them and `other_names`, and fail if anything remains.

    A job may take the folder of its script for its project, and save a backup there or in the parent.
    """
    root = None
    try:
        root = Path(tempfile.mkdtemp(prefix=f"punctual-{kind}-")).resolve()
        folder = root / "bin"
        folder.mkdir()
        for name, text in files.items():
            (folder / name).write_text(text, encoding="utf-8")
    except OSError as exc:
        if root:
            _clear(root, [*files])
        if exc.errno in programs.SHORTAGES:
            raise programs.NoRoom(exc.strerror) from None
        raise ProgramFailed(f"Cannot create the temporary folder of a {kind}: {exc}. Check TMPDIR.") from None
    try:
        yield folder
    except BaseException:
        if problem := _clear(root, [*files, *other_names]):
            output.warn(problem)
        raise
    if problem := _clear(root, [*files, *other_names]):
        raise punctual.PermanentFailure(problem)


def _clear(root: Path, own_names: Sequence[str]) -> str | None:
    """Delete Punctual's files and the empty folders. Return a message if the job has left anything."""
    folder = root / "bin"
    for name in own_names:
        with suppress(OSError):
            (folder / name).unlink()
    for each in (folder, root):
        with suppress(OSError):
            each.rmdir()
    if not root.exists():
        return None
    left = sorted(str(path) for path in (*root.glob("*"), *folder.glob("*")) if path != folder)
    return (
        f"The job has left {', '.join(left[:MAX_NAMES])} beside its script, in a temporary folder that no later run"
        " sees. Move what you need from there, and let the job use an absolute path or its working directory."
    )
