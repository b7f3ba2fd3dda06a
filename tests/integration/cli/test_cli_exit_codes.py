"""`--expect` and `--skip-on` of the command line."""

import pytest
from support.obstacles import target

from workers.node import announcements
from workers.targets import shell


@pytest.fixture(autouse=True)
def _offered(client):
    announcements.announce_targets([target("shell.run", shell.run.run)])


def test_the_options_set_change_and_remove_the_exit_codes_of_a_command(ask, punctual):
    punctual("tasks", "create", "--name", "mirror", "--manual", "--expect", "0, 24", "--skip-on", "3", "--", "true")
    assert ask("tasks", "show", "mirror")["kwargs"] == {"argv": ["true"], "expect": [0, 24], "skip_on": [3]}
    changed = ask("tasks", "change", "mirror", "--skip-on", "none")
    assert changed["kwargs"] == {"argv": ["true"], "expect": [0, 24], "skip_on": []}


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["--expect", "ok", "--", "true"], 2, "no list of exit codes"),
        (["--skip-on", "0", "--", "true"], 1, "both a success and a skip"),
        (["--expect", "200", "--url", "https://example.com/"], 2, "put expect into --kwargs"),
    ],
)
def test_a_wrong_list_is_refused(punctual, words, code, message):
    assert message in punctual("tasks", "create", "--manual", *words, code=code).output
