"""How `script/test` divides the test files, and which ones it chooses for a change."""

from collections import Counter

import pytest
from suite import changes, definitions, durations, plan, usage


@pytest.fixture(scope="module")
def seconds():
    return dict.fromkeys(plan.all_files(), 10)


@pytest.mark.parametrize("cores", [1, 2, 64])
def test_each_test_file_is_in_one_group_and_no_core_has_two_stacks(seconds, cores):
    groups = plan.divide(seconds, cores)
    assert sorted(file for group in groups for file in group.files) == plan.all_files()
    *concurrent, last = groups
    assert (last.is_alone, last.files) == (True, sorted(plan.ALONE))
    with_stacks = [group for group in concurrent if any(map(plan.has_stacks, group.files))]
    assert with_stacks == [group for group in concurrent if group.has_stacks]
    assert len(with_stacks) == min(cores, plan.MAX_CORES)


def test_groups_have_about_the_same_duration():
    seconds = {f"tests/faults/test_{each}.py": each for each in (100, 200, 300, 400, 600)}
    assert [group.seconds for group in plan.divide(seconds, cores=2)] == [800, 800]


def test_a_few_short_files_share_one_group():
    seconds = {"tests/unit/test_a.py": 5, "tests/unit/test_b.py": 5}
    assert [group.files for group in plan.divide(seconds, cores=2)] == [sorted(seconds)]


def test_no_two_test_files_share_a_name():
    """One pytest process could not collect both, and the groups would hide that."""
    names = Counter(file.rpartition("/")[2] for file in plan.all_files())
    assert [name for name, count in names.items() if count > 1] == []


def test_the_two_parts_together_have_each_file_once():
    assert sorted(plan.part("stacks") + plan.part("others")) == plan.all_files()
    assert changes.MAIN_JOB in plan.part("stacks")


def test_a_new_file_has_a_duration():
    assert durations.load(["tests/unit/test_new.py"], ["quick"])["tests/unit/test_new.py"] > 0


@pytest.mark.parametrize(
    ("changed", "test"),
    [
        ("app/schedules/recurrence/cron.py", "tests/unit/test_schedules_cron.py"),
        ("app/runs/attempts/policy.py", "tests/integration/runs/test_attempts.py"),
        ("web/api/limits.py", "tests/integration/api/test_api_limits.py"),
        ("web/ui/templates/ui/overview.html", "tests/integration/pages/test_pages_overview.py"),
        ("deploy/monitoring/rules.yml", "tests/integration/deployment/test_alerts.py"),
        ("docs/guides/chains.md", "tests/unit/test_docs_references.py"),
        ("workers/node/sweeper.py", "tests/integration/rules/test_rules_of_messages.py"),
        ("tests/integration/shards/conftest.py", "tests/integration/shards/test_shard_rules.py"),
        ("tests/support/executor.py", "tests/integration/runs/test_attempts.py"),
    ],
)
def test_a_change_chooses_its_own_tests_and_the_main_job_within_the_budget(seconds, changed, test):
    chosen, _ = changes.choose([changed], seconds)
    assert {test, changes.MAIN_JOB} <= set(chosen)
    assert sum(seconds[file] for file in chosen if file != changes.MAIN_JOB) <= changes.BUDGET


def test_a_changed_test_file_is_chosen_however_long_it_takes(seconds):
    slow = "tests/faults/test_drill.py"
    chosen, left_out = changes.choose([slow], seconds | {slow: 10 * changes.BUDGET})
    assert slow in chosen
    assert slow not in left_out


def test_a_file_that_needs_the_machine_alone_is_left_to_ci(seconds):
    chosen, _ = changes.choose(["web/api/limits.py"], seconds | dict.fromkeys(plan.ALONE, 1))
    assert set(plan.ALONE).isdisjoint(chosen)


def test_the_closest_file_is_chosen_however_long_it_takes_and_the_others_are_named(seconds):
    chosen, left_out = changes.choose(["app/notifications/reminders.py"], dict.fromkeys(seconds, 10 * changes.BUDGET))
    assert chosen == [changes.MAIN_JOB, "tests/integration/rules/test_rules_of_alerts.py"]
    assert "tests/integration/rules/test_rules_of_notifications.py" in left_out


@pytest.mark.parametrize(
    ("file", "name", "test"),
    [
        ("app/dispatch/sweep.py", "_MEASURED", "tests/integration/rules/test_rules_of_backlogs.py"),
        ("workers/pool/jobs.py", "Claimer.pull", "tests/integration/rules/test_rules_of_claims.py"),
        ("app/sources/saving.py", "_find_earlier", "tests/integration/apps/test_sources.py"),
    ],
)
def test_a_function_or_a_statement_of_sql_leads_to_the_tests_that_execute_it(seconds, file, name, test):
    assert test in changes.rank(file, {name}, seconds)[:10]


SOURCE = """
LIMIT = 1

class Pool:
    size: int = 2

    def grow(self):
        return 3
"""


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        ("1", "9", {"LIMIT"}),
        ("2", "9", {"Pool"}),
        ("3", "9", {"Pool.grow"}),
        ("grow", "widen", {"Pool.grow", "Pool.widen"}),
        ("class", "# a comment\nclass", set()),
        ("LIMIT", "from os import sep\nLIMIT", {"sep"}),
        ("return 3", "return (", {"LIMIT", "Pool", "Pool.grow"}),
    ],
)
def test_an_edit_changes_only_its_own_definition(old, new, names):
    assert definitions.differing(definitions.parse(SOURCE), definitions.parse(SOURCE.replace(old, new))) == names


def test_only_the_lines_that_a_call_executes_count_for_a_function():
    assert definitions.functions_by_line(SOURCE) == {8: "Pool.grow"}


def test_the_record_has_nine_of_ten_test_files():
    missing = set(plan.part("others")) - usage.load().keys()
    assert len(missing) < len(plan.part("others")) / 10, f"Run: script/test --save-usage {' '.join(sorted(missing))}"
