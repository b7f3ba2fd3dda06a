"""Which files `script/lint` gives to ShellCheck."""

from suite import ROOT, shell_scripts


def test_a_new_shell_script_is_found_by_its_suffix_or_its_first_line(tmp_path):
    checked = {".ci/new": "#!/bin/sh\n", "deploy/new/part.sh": "", "script/new": "#!/usr/bin/env bash\n"}
    others = {"venv/bin/tool.sh": "", "script/python": "#!/usr/bin/python3\n# sh", "script/test": "#!/bin/sh\n"}
    for name, text in (checked | others).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert shell_scripts.find(tmp_path) == list(checked)


def test_each_unchecked_script_still_exists():
    assert [name for name in shell_scripts.UNCHECKED if not (ROOT / name).exists()] == []
