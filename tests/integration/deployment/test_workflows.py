"""The workflows in .github use existing scripts, supported databases, and the least permissions."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import levels
import pytest
import yaml
from suite import plan
from support import composition
from support.stores import ROOT

FILES = sorted((ROOT / ".github/workflows").glob("*.yml"))
WORKFLOWS = {path.stem: yaml.safe_load(path.read_text()) for path in FILES}
JOBS = {f"{flow}.{name}": job for flow, each in WORKFLOWS.items() for name, job in each["jobs"].items()}
STEPS = [step for job in JOBS.values() for step in job.get("steps", ())]
COMPOSE = composition.PRODUCTION["services"]
MAY_WRITE = {"release.image": "packages", "release.tags": "packages", "release.notes": "contents"}


@pytest.mark.parametrize("name", JOBS)
def test_each_job_has_a_time_limit_and_the_least_permissions(name):
    job = JOBS[name]
    assert "uses" in job or job["timeout-minutes"] > 0
    assert WORKFLOWS[name.partition(".")[0]]["permissions"] == {}
    writes = {right for right, level in job["permissions"].items() if level != "read"}
    assert writes == ({MAY_WRITE[name]} if name in MAY_WRITE else set())


def test_workflows_run_only_existing_executable_scripts():
    named = {word for step in STEPS for word in re.findall(r"(?:^|\s)((?:script|\.ci)/\w+)", step.get("run", ""))}
    assert ".ci/run" in named
    assert [name for name in named if not (ROOT / name).stat().st_mode & 0o100] == []


def test_each_pull_request_runs_the_full_level_in_parallel_parts():
    assert "pull_request" in WORKFLOWS["ci"][True]  # YAML reads `on` as a boolean
    job = JOBS["ci.tests"]
    assert '.ci/run --full --part "$PART"' in [step.get("run") for step in job["steps"]]
    parts = set(job["strategy"]["matrix"]["part"]) - {"services"}
    assert sorted(file for part in parts for file in plan.part(part)) == plan.all_files()


def test_the_nightly_workflow_runs_all_tests_that_ci_leaves_out():
    left_out = {purpose for purpose, (level, _) in levels.PURPOSES.items() if level == "release"}
    rows = JOBS["nightly.tests"]["strategy"]["matrix"]["include"]
    selected = {marker for row in rows for marker in row["tests"].split(" or ")}
    assert selected <= levels.PURPOSES.keys() | levels.LEVELS.keys()
    assert left_out - selected == {"compose", "node"}
    assert "-m node" in JOBS["nightly.chart"]["steps"][-1]["run"]


def test_a_repository_with_capital_letters_gives_a_valid_name_for_the_image(tmp_path):
    [step] = [step for step in JOBS["release.image"]["steps"] if step.get("id") == "name"]
    env = {"GITHUB_REPOSITORY": "Some-Team/Punctual", "GITHUB_OUTPUT": str(tmp_path / "output")}
    subprocess.run([shutil.which(step["shell"]), "-ec", step["run"]], env=env, check=True)
    assert (tmp_path / "output").read_text() == "name=ghcr.io/some-team/punctual\n"
    assert "github.repository" not in str(WORKFLOWS["release"])


def test_all_tests_run_with_the_databases_of_the_compose_file_and_with_the_oldest_supported_ones():
    newest, oldest = JOBS["ci.tests"]["strategy"]["matrix"]["include"]
    page = (ROOT / "docs/guides/operating/services.md").read_text()
    for store, name in {"PostgreSQL": "postgres", "Redis": "redis"}.items():
        assert re.search(rf"\*\*{store}\*\* (\S+) or newer", page)[1] == oldest[name]
        assert re.search(r":(\d+)", COMPOSE[name]["image"])[1] == newest[name]


def test_unit_tests_run_on_each_supported_python_version():
    version = re.search(r'^requires-python = ">=([\d.]+)"', (ROOT / "pyproject.toml").read_text(), re.MULTILINE)[1]
    image = re.search(r"^FROM python:(\d+\.\d+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)[1]
    versions = JOBS["ci.unit"]["strategy"]["matrix"]["python"]
    assert (versions[0], versions[-1]) == (version, image)


def test_each_python_that_the_setup_accepts_is_tested():
    accepted = set(re.findall(r"python(3\.\d+)", (ROOT / "script/setup").read_text()))
    tested = [JOBS[name]["strategy"]["matrix"]["python"] for name in ("ci.unit", "nightly.pythons")]
    assert accepted == set().union(*tested)


def predecessors(name):
    """Return the jobs that must have succeeded before a job of the release starts."""
    needs = JOBS[f"release.{name}"].get("needs", [])
    if isinstance(needs, str):
        needs = [needs]
    return set(needs).union(*map(predecessors, needs))


def test_an_image_gets_its_tags_only_after_successful_tests_and_scans():
    assert {"ci", "compositions"} <= predecessors("image")
    assert "scan" in predecessors("tags")
    assert "tags" in predecessors("notes")
    [build] = [step["with"] for step in JOBS["release.image"]["steps"] if step.get("id") == "build"]
    assert "tags" not in build


def test_the_scanner_has_no_access_to_docker_and_no_write_permission():
    assert "docker.sock" not in (ROOT / ".ci/scan").read_text()
    assert re.search(r"aquasec/trivy:\S+@sha256:[0-9a-f]{64}", (ROOT / ".ci/scan").read_text())
    scanning = {name for name, job in JOBS.items() if ".ci/scan" in str(job.get("steps"))}
    assert scanning == {"ci.image", "release.scan"}
    assert not scanning & MAY_WRITE.keys()


def test_actions_are_pinned_by_digest():
    named = {step["uses"] for step in STEPS if "uses" in step}
    assert [name for name in named if not re.fullmatch(r"[\w/-]+@[0-9a-f]{40}", name)] == []


def test_each_image_that_compose_builds_is_built_and_scanned():
    built = {service["image"]: service["build"] for service in COMPOSE.values() if "build" in service}
    targets = {f"punctual-{target}": {"context": ".", "target": target} for target in ("backup", "gateway")}
    assert built == {"punctual": {"context": "."}} | targets
    commands = [step.get("run") for step in JOBS["ci.image"]["steps"]]
    for image, build in built.items():
        target = "" if "target" not in build else f"--target {build['target']} "
        assert f"docker build --pull {target}--tag {image}:ci ." in commands
        assert f".ci/scan {image}:ci" in commands


def test_zizmor_finds_no_vulnerability_in_the_workflows():
    zizmor = shutil.which("zizmor", path=Path(sys.executable).parent)
    command = [zizmor, "--offline", "--no-progress", "--strict-collection", "--min-severity=medium", ROOT / ".github"]
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def release_notes(version, changelog):
    result = subprocess.run(
        [ROOT / ".ci/notes", version], check=False, capture_output=True, text=True, env={"CHANGELOG": str(changelog)}
    )
    return result.returncode, result.stdout


def test_release_notes_are_the_section_of_the_release_in_the_changelog(tmp_path):
    changelog = tmp_path / "CHANGELOG.md"
    changelog.write_text(
        "# Log\n\n## Unreleased\n\n- c\n\n## 1.10.0\n\n- b\n\n## [1.1.0] - 2026-11-28\n\n### Added\n\n- a\n"
    )
    assert release_notes("1.10.0", changelog) == (0, "- b\n")
    assert release_notes("1.1.0", changelog) == (0, "### Added\n\n- a\n")
    assert release_notes("1.1", changelog) == (1, "")
    assert release_notes("Unreleased", ROOT / "CHANGELOG.md")[0] == 0
