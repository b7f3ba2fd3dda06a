"""The private folder of a script that Punctual writes for one run."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import punctual
from punctual import own_python
from workers import programs
from workers.attempt import output
from workers.targets.commands import ProgramFailed

MAX_NAMES = 5


@contextmanager
def create(kind: str, script: str, text: str, other_files: dict[str, str]) -> Iterator[Path]:
    """Yield a folder with a script. Fail if the job leaves anything there or in the parent, such as a backup."""
    folder = None
    try:
        try:
            folder = Path(tempfile.mkdtemp(prefix=f"punctual-{kind}-"), "bin").resolve()
            folder.mkdir()
            for name, content in (other_files | {script: text}).items():
                (folder / name).write_text(content, encoding="utf-8")
            (folder / script).chmod(0o700)
        except OSError as exc:
            if exc.errno in programs.SHORTAGES:
                raise programs.NoRoom(exc.strerror) from None
            raise ProgramFailed(f"Cannot create the temporary folder of a {kind}: {exc}. Check TMPDIR.") from None
        yield folder
    finally:
        if problem := folder and _clear(folder, script):
            output.warn(problem)
    if problem:
        raise punctual.PermanentFailure(problem)


def _clear(folder: Path, script: str) -> str | None:
    own_python.clear(folder, script)
    if not folder.parent.exists():
        return None
    left = sorted(str(path) for path in (*folder.parent.glob("*"), *folder.glob("*")) if path != folder)
    return (
        f"The job has left {', '.join(left[:MAX_NAMES])} beside its script, in a temporary folder that no later run"
        " sees. Move the files, and let the job use an absolute path or its working directory."
    )
