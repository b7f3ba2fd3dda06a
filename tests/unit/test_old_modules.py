"""The modules of the package `punctual` keep the names that they had in any release."""

import importlib
import subprocess
import sys

import pytest
import releases

from drill import previous_release

DISSOLVED = {"punctual.celery.forks", "punctual.celery.threads"}
"""Internal modules that have no successor."""


@pytest.mark.parametrize("release", releases.NAMES)
def test_each_module_of_a_release_can_be_imported(release):
    if not previous_release.is_there():
        pytest.skip("needs git, and the history of this repository")
    for path in previous_release.list_files(release, "punctual"):
        name = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        if path.endswith(".py") and name not in DISSOLVED:
            importlib.import_module(name)


def test_each_form_of_import_gives_the_moved_module_itself():
    program = """if True:
        import sys
        import punctual.durations
        from punctual import weekdays
        from punctual.blanks import is_blank

        assert punctual.durations is sys.modules["punctual.text.durations"]
        assert weekdays.__spec__.name == "punctual.text.weekdays"
        assert punctual.text_files is sys.modules["punctual.text.text_files"]
        assert not {"celery", "click", "httpx"} & sys.modules.keys()
    """
    subprocess.run([sys.executable, "-W", "error", "-c", program], cwd=releases.ROOT, check=True)


def test_an_unknown_module_is_not_found():
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("punctual.duration")
