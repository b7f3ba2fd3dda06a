"""The side of a call that runs in a project's own Python. It may import only the standard library.

The worker's side is `workers.targets.function_calls`. The two exchange these files in a temporary folder.
"""

from contextlib import suppress
from pathlib import Path

LAUNCHER = "punctual-call.py"

SCRIPT = """\
if __name__ in ("__main__", "__mp_main__"):
    import os, sys
    if sys.version_info < (3, 11):
        sys.exit("Python %d.%d is too old" % sys.version_info[:2])
    folder, path = os.path.dirname(__file__), sys.path[:]
    order = path if __name__ == "__main__" else path[1:] + path[:1]  # the project must hide no standard module yet
    sys.path[:] = [folder] + [each for each in order if each != folder]
    from punctual.own_python import calling
    if __name__ == "__main__":
        calling.main(folder)
    else:
        sys.path[:] = path
        calling.join_run(folder)
"""
"""Any Python can parse it, and a shell executes none of its lines. Its folder links to the package `punctual` alone.

`multiprocessing` imports it as `__mp_main__` in each process that is no plain fork.
"""

PYTHON_ADVICE = "Name a Python 3.11 or newer without a script, such as .venv/bin/python or `uv run python`."

REQUEST = "request.json"
"""The call. The Python deletes this file, which shows that it has started."""

RUN = "run.json"
"""The current run. Child processes read it too."""

OUTCOME, NEW_OUTCOME = "outcome.json", "outcome.new"
"""The result or the error, and its name while it is written."""

STACK = "stack.txt"
"""The place of the function at SIGTERM, for a process that is killed before it has an outcome."""

MARKS = {
    "stdout": "\ufdd0",
    "info": "\ufdd1",
    "warning": "\ufdd2",
    "error": "\ufdd3",
    "critical": "\ufdd4",
    "remark": "\ufdd5",
    "note": "\ufdd6",
}
"""The character on standard output after which the text belongs to each stream of the run's output.

Log records share that pipe, so that they keep their order among printed lines. Unicode reserves these characters for
such internal uses.
"""


def clear(folder: Path, script: str = LAUNCHER) -> None:
    """Delete Punctual's own files, and then the folder and its parent, unless the job has saved anything there."""
    for name in (script, "punctual", REQUEST, RUN, OUTCOME, NEW_OUTCOME, STACK) if script == LAUNCHER else (script,):
        with suppress(OSError):
            (folder / name).unlink()
    for each in (folder, folder.parent):
        with suppress(OSError):
            each.rmdir()
