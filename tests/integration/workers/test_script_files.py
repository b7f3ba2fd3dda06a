"""A script with a `#!` line, as the form stores it, runs as a file."""

import sys
import tempfile

import pytest

import punctual
from app.arguments import shell_scripts
from web.ui.fields import scripts
from workers.targets import shell

MAIN = 'if [[ "${BASH_SOURCE[0]}" == "$0" ]]; then echo worked; fi'


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def paste(script):
    return shell.run.run(scripts.to_argv({"command": script}))


@pytest.mark.parametrize(
    "script",
    [
        f"#!/bin/bash\n{MAIN}",
        f"#!/usr/bin/env bash\n{MAIN}",
        f"\n#!/bin/bash\n{MAIN}",
        "#!/bin/sh -e\npgrep -f sync_orders_4711 >/dev/null || echo worked",
        '#!/bin/sh\ncd "$(dirname "$0")"; [ -e sh ] || echo worked',
        '#!/bin/sh\n[ "$1" ] || exec "$0" worked; echo $1',
        '#!/bin/sh\ncd "$(dirname "$0")"; echo worked >scratch; cat scratch; rm scratch',
        f"#!{sys.executable}\nprint('worked' if __file__ else 'größer')",
        '#!/usr/bin/awk -f\nBEGIN { print "worked" }',
    ],
)
def test_a_pasted_script_works_as_its_file_would(temporary, script):
    assert (paste(script)["stdout"], list(temporary.iterdir())) == ("worked\n", [])


@pytest.mark.parametrize("options", ["-c", "-ec", "-o pipefail -c"])
def test_a_script_that_a_shell_gets_as_text_runs_as_a_file_too(options):
    assert shell.run.run(["bash", *options.split(), f"#!/bin/bash\n{MAIN}"])["stdout"] == "worked\n"


@pytest.mark.parametrize("start", ["sudo -u shop bash -c", "docker exec db sh -c", "su shop -c", "echo -c"])
def test_a_program_that_may_not_see_the_file_gets_the_text(start):
    assert shell_scripts.file_runner([*start.split(), "#!/bin/bash\ntrue"]) == []


@pytest.mark.parametrize("name", ["backup.sql", ".state", "../backup.sql", "run.json"])
def test_a_file_beside_the_script_fails_the_run_and_is_kept(temporary, name):
    with pytest.raises(punctual.PermanentFailure, match="use an absolute path") as failure:
        paste(f'#!/bin/sh\ncd "$(dirname "$0")"; echo rows >{name}')
    [saved] = [path for path in temporary.rglob("*") if path.is_file()]
    assert (saved.read_text(), str(saved) in str(failure.value)) == ("rows\n", True)


def test_a_failed_script_keeps_its_own_error_and_its_file(temporary):
    with pytest.raises(shell.ProgramFailed, match="code 3"):
        paste('#!/bin/sh\necho rows >"$0.sql"; exit 3')
    assert [path.name for path in temporary.rglob("*") if path.is_file()] == ["script.sql"]


def test_the_result_of_an_upstream_run_cannot_become_code_in_any_language():
    with pytest.raises(ValueError, match="would be executed"):
        shell_scripts.check_causes(scripts.to_argv({"command": "#!/usr/bin/python3\nprint({{caused_by.result}})"}))
