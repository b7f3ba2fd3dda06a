"""The processor time of `punctual --help`, now and in RELEASE."""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from bench import environment, scale
from bench.figures import PUNCTUAL, Figure
from drill import previous_release

RELEASE = "45c3071"
STARTS = scale.pick(10, tiny=1)

# httpx imports Rich if it is installed, as it is for the tests but not for users
PROGRAM = "import sys; sys.modules['rich'] = None; from punctual.cli.__main__ import main; main(['--help'])"


def help_page(release: str = RELEASE) -> list[Figure]:
    with tempfile.TemporaryDirectory() as folder:
        code = {PUNCTUAL: environment.ROOT, release: previous_release.extract(Path(folder, "code"), release)}
        env = os.environ | {"PYTHONPYCACHEPREFIX": folder, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPATH": ""}
        # the first round compiles the modules
        _, *rounds = [{name: _seconds(path, env) for name, path in code.items()} for _ in range(STARTS + 1)]
    medians = {name: statistics.median(each[name] for each in rounds) for name in code}
    return [
        Figure(name="punctual --help: processor time", value=seconds * 1000, unit="ms", system=name)
        for name, seconds in medians.items()
    ]


def _seconds(code: Path, env: dict[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=code, env=env, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
