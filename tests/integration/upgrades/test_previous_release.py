"""The previous release's own tests of the client, the command line and the API run against today's code.

`DRILL=1 script/test -m previous_release` runs them. `tests/releases/differences.toml` lists those that must fail.
"""

import pytest
import releases
from releases import old_tests
from suite.reports import Report
from support.stores import need

from drill import previous_release


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    need("git, and the history of this repository", there=previous_release.is_there())
    return old_tests.combine(tmp_path_factory.mktemp("previous"))


@pytest.mark.previous_release
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("part", old_tests.PARTS)
def test_the_old_tests_fail_exactly_as_listed(template, checkout, part):
    reports = old_tests.run(checkout, part)
    listed = old_tests.listed(previous_release.previous(), part)
    surprises = old_tests.find_surprises(reports, listed)
    assert not surprises, "\n".join(surprises)


def test_each_listed_difference_has_a_release_a_reason_and_tests():
    for release, differences in old_tests.DIFFERENCES.items():
        assert release in releases.NAMES
        for difference in differences:
            assert difference.keys() == {"reason", "tests"}
            assert difference["reason"].strip()
            assert difference["tests"]
            for test in difference["tests"]:
                assert any(old_tests.is_in(test, part) for part in old_tests.PARTS), test


@pytest.mark.parametrize(
    ("outcomes", "listed", "count"),
    [
        ({"a[1]": "failed", "a[2]": "failed"}, ["a"], 0),
        ({"a[1]": "failed", "a[2]": "passed"}, ["a[1]"], 0),
        ({"a[1]": "failed", "a[2]": "passed"}, ["a"], 1),
        ({"a": "failed", "ab": "failed"}, ["a"], 1),
        ({"a": "skipped"}, ["a"], 1),
        ({}, ["a"], 1),
        ({"other": "skipped"}, [], 1),
        ({"": "started"}, [], 1),
    ],
    ids=["all cases", "one case", "passes", "unlisted", "skipped", "unknown", "nothing passes", "unfinished"],
)
def test_each_deviation_from_the_list_is_a_surprise(outcomes, listed, count):
    outcomes = {"other": "passed", "": "finished"} | outcomes
    reports = [Report(test=test, outcome=outcome) for test, outcome in outcomes.items()]
    assert len(old_tests.find_surprises(reports, listed)) == count
