"""How `script/test` divides the test files, and which ones it chooses for a change."""

import shutil
import subprocess
from collections import Counter

import levels
import pytest
from suite import ROOT, changes, plan


@pytest.mark.parametrize("cores", [1, 2, 64])
def test_each_test_file_is_in_one_phase_and_no_core_has_two_stacks(cores):
    in_process, stacks, alone = plan.divide(plan.all_files(), ["quick", "ci", "full"], cores)
    assert sorted(in_process.files + stacks.files + alone.files) == plan.all_files()
    assert not any(map(plan.has_stacks, in_process.files))
    assert stacks.processes == min(cores, plan.MAX_CORES)
    assert (alone.processes, alone.files) == (1, sorted(plan.ALONE))


def test_the_level_release_runs_last_and_alone():
    *earlier, last = plan.divide(plan.all_files(), list(levels.LEVELS), cores=2)
    assert {phase.markers for phase in earlier} == {"quick or ci or full"}
    assert (last.markers, last.processes, last.files) == ("release", 1, plan.all_files())


def test_no_two_test_files_share_a_name():
    """One pytest process could not collect both, and the phases would hide that."""
    names = Counter(file.rpartition("/")[2] for file in plan.all_files())
    assert [name for name, count in names.items() if count > 1] == []


@pytest.mark.parametrize("names", [["stacks", "others"], ["1/3", "2/3", "3/3"]])
def test_the_parts_together_have_each_file_once(names):
    assert sorted(file for name in names for file in plan.part(name)) == plan.all_files()


@pytest.mark.parametrize("name", ["0/2", "3/2", "2", "unit"])
def test_an_unknown_part_is_rejected(name):
    with pytest.raises(ValueError):  # noqa: PT011 - the command line words the message
        plan.part(name)


@pytest.mark.parametrize(
    ("changed", "test"),
    [
        ("app/dispatch/places.py", "places_simulation"),
        ("app/dispatch/positions.py", "rules_of_calendars"),
        ("app/dispatch/positions.py", "rules_of_entries"),
        ("app/forecast/gone.py", "queue_model"),
        ("app/obstacles/rules.py", "rules_of_obstacles"),
        ("app/obstacles/survey.py", "rules_of_obstacles"),
        ("app/runs/attempts/policy.py", "attempts"),
        ("app/schedules/recurrence/cron.py", "cron"),
        ("punctual/celery/scheduler/fallback.py", "rules_of_app_outages"),
        ("workers/node/autoscaler.py", "batch_work"),
        ("alembic/versions/9999_new.py", "schema"),
        ("web/api/limits.py", "api_limits"),
        ("web/ui/templates/ui/overview.html", "pages_overview"),
        ("deploy/monitoring/rules.yml", "alerts"),
        ("docs/guides/chains.md", "docs_references"),
        ("tests/integration/shards/conftest.py", "shard_rules"),
        ("tests/support/executor.py", "attempts"),
        ("tests/support/system/fresh.py", "rules_of_tasks"),
        ("tests/faults/test_drill.py", "drill"),
    ],
)
def test_a_change_chooses_its_tests_and_few_others(changed, test):
    chosen = {(ROOT / file).stem for file in changes.tests_of(changed)}
    assert f"test_{test}" in chosen
    assert len(chosen) < len(plan.all_files()) / 5


def test_a_deleted_module_chooses_the_tests_that_are_named_after_it():
    assert "tests/unit/app/runs/test_backoff.py" in changes.tests_of("app/gone/backoff.py")


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_a_change_chooses_the_tests_of_the_last_commits_of_its_module(tmp_path, monkeypatch):
    def git(*words):
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *words], cwd=tmp_path, check=True, capture_output=True)

    def commit(*files):
        for file in files:
            (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / file).write_text(f"# {files}")
        git("add", ".")
        git("commit", "-m", "Change")

    module = "app/unheard_of.py"
    oldest, unrelated, in_large_commit, *recent = plan.all_files()[: changes.LAST_COMMITS + 2]
    git("init")
    for test in (oldest, *recent):
        commit(module, test)
    commit(unrelated)
    commit(module, in_large_commit, *(f"app/{number}.py" for number in range(changes.MAX_COMMIT_FILES)))
    monkeypatch.setenv("GIT_DIR", str(tmp_path / ".git"))
    assert changes.tests_of(module) == set(recent)
