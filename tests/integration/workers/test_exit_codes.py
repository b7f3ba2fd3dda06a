"""`expect` and `skip_on` of `shell.run`, with real programs."""

import pytest

import punctual
from workers.targets import shell
from workers.targets.commands import ProgramFailed


def sh(script, **options):
    return shell.run.run(["sh", "-c", script], **options)


def test_the_lists_decide_what_an_exit_code_means():
    codes = {"expect": [24], "skip_on": [3]}
    assert sh("exit 24", **codes)["code"] == 24
    with pytest.raises(punctual.Skip, match=r"no files \(sh ended with code 3\)"):
        sh("echo no files; exit 3", **codes)
    for code in (0, 1):
        with pytest.raises(ProgramFailed, match=f"code {code}"):
            sh(f"exit {code}", **codes)


@pytest.mark.slow
@pytest.mark.parametrize("keep_daemons", [False, True])
def test_an_expected_code_waits_for_background_work_as_zero_does(tmp_path, keep_daemons):
    result = sh("(sleep 6; touch done) & exit 24", cwd=str(tmp_path), expect=[24], keep_daemons=keep_daemons)
    assert (result["code"], "killed" in result, (tmp_path / "done").exists()) == (24, False, True)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"skip_on": [0]}, "both a success and a skip"),
        ({"expect": []}, "at least one"),
        ({"expect": 24}, "array of exit codes"),
        ({"expect": [256]}, "array of exit codes"),
        ({"skip_on": [True]}, "array of exit codes"),
        ({"skip_on": [3], "call": {"function": "a:b"}}, "raise punctual.Skip"),
    ],
)
def test_invalid_lists_are_refused(options, message):
    with pytest.raises(ValueError, match=message):
        sh("true", **options)
