"""The import of a crontab notes the variables that its commands would lack."""

import re

import pytest

from app.arguments import variables
from punctual.cli.importers import crontab, shell_variables


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("@daily rake ${RAILS_ENV:-production}", ["RAILS_ENV"]),
        ("@daily RAILS_ENV=${RAILS_ENV:-production} rake", ["RAILS_ENV"]),
        ("""@daily /bin/bash -l -c 'RAILS_ENV="${RAILS_ENV:-production}" rake'""", ["RAILS_ENV"]),
        ("""@daily echo "it's $USER's" $http_proxy $PATH_TO_APP""", ["USER", "http_proxy", "PATH_TO_APP"]),
        ("@daily echo $A\n@hourly echo $A\nA=1\nB=2\n@weekly echo $B", ["A"]),
        ("MAILTO=\n@daily mail $SHELL $MAILTO $HOSTNAME", ["HOSTNAME"]),
        ("SHELL=/bin/bash\n@daily echo $HOSTNAME $RANDOM $HOME $PUNCTUAL_PLANNED_FOR", []),
        ("@daily for f in *; do echo $f; done | while read -r a b; do D=$(date); echo $a $b $D; done", []),
        (r"""@daily awk '{print $NF}' \$A "\$B" $$x $? $1 # $C""", []),
    ],
)
def test_each_variable_that_a_crontab_uses_but_does_not_set_is_noted_once(text, names):
    assert re.findall(r"\$(\w+) is not set", str(crontab.convert(text).notes)) == names


def test_the_import_knows_the_variables_that_a_command_inherits():
    assert shell_variables.INHERITED == variables.INHERITED
