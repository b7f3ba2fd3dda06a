"""How `script/test` divides the test files, and which ones it chooses for a change."""

import pytest
from suite import changes, durations, plan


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
    _, left_out = changes.choose(["web/api/limits.py"], seconds | dict.fromkeys(plan.ALONE, 1))
    assert "tests/acceptance/test_limits_in_cluster.py" in left_out


def test_a_concerned_file_that_exceeds_the_budget_is_named(seconds):
    slow = "tests/unit/test_schedules_cron.py"
    chosen, left_out = changes.choose(["app/schedules/recurrence/cron.py"], seconds | {slow: 10 * changes.BUDGET})
    assert slow not in chosen
    assert left_out[0] == slow
