"""A script that expects to be a file gets one warning, because its shell receives it as text."""

import pytest

from app.tasks.checks import pipelines

SHELL = ["bash", "-o", "pipefail", "-c"]


@pytest.mark.parametrize(
    ("script", "word"),
    [
        ('#!/bin/bash\ncd "$(dirname "$0")"', "$0"),
        ("cd ${0%/*}; echo ${0} $BASH_SOURCE", "$0"),
        ("cd `dirname $0`", "$0"),
        ("# it's first\necho \"it's '$0'\"", "$0"),
        ("echo $# ${#1} $0", "$0"),
        ("cat <<END\nIt's $0\nEND", "$0"),
        ("cat <<'END'\nIt's\nEND\nexec $0", "$0"),
        ('if [[ "${BASH_SOURCE[0]}" == "$0" ]]; then main; fi', "BASH_SOURCE"),
        ("if pgrep -f sync_orders >/dev/null; then exit; fi", "pgrep"),
        ("/usr/bin/pkill -9 --full 'php .*queue'\nphp queue", "pkill"),
        ('NAME=sync\ntest -z "$(pgrep -af "$NAME")"', "pgrep"),
        ("pgrep -f '[s]ync_orders' || sync_orders", "pgrep"),
    ],
)
def test_a_script_that_refers_to_itself_gets_one_warning(script, word):
    [warning] = pipelines.warnings([*SHELL, script])
    assert word in warning


@pytest.mark.parametrize(
    "script",
    [
        "awk '{print $0}' log",
        "echo \"$(awk '{print $0}' log)\" \"`awk '{print $0}' log`\"",
        'awk "{print \\$0}" log',
        "# cd $0\nls # ${BASH_SOURCE[0]}, pgrep -f x",
        "awk -f - log <<'END'\n{print $0}\nEND",
        "find . -exec sh -c 'gzip \"$0\"' {} ';'",
        "echo ${10} $$0 $'$0' 'pgrep -f x' \"pkill -f x\"",
        "pgrep nginx || rm -f lock",
        "pgrep -xf 'sleep 5'; pgrep -f '^php'; pgrep -f '[s]ync'; pgrep -f \"$1\"; true",
        "#!/bin/bash\npkill -f stale_export\n",
    ],
)
def test_a_script_that_only_seems_to_refer_to_itself_gets_no_warning(script):
    assert pipelines.warnings([*SHELL, script]) == []


def test_the_word_after_a_script_sets_its_name_but_not_its_source():
    assert pipelines.warnings(["sh", "-c", 'gzip "$0" "$1"', "a.log", "b.log"]) == []
    [warning] = pipelines.warnings(["bash", "-c", "echo $0 $BASH_SOURCE", "name"])
    assert "BASH_SOURCE" in warning


def test_a_single_search_finds_sh_because_only_bash_replaces_itself():
    [warning] = pipelines.warnings(["sh", "-c", "pkill -f stale_export"])
    assert "pkill" in warning
