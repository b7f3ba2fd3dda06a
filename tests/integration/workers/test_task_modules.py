"""Which modules PUNCTUAL_TASK_MODULES accepts."""

import os
import re
import signal
import subprocess
import sys

import pytest
from support.stores import ROOT

from deploy import launcher
from deploy.server.running.children import module_check

FILES = {
    "shop/__init__.py": "from shop import tasks",
    "shop/tasks.py": "import celery\n@celery.shared_task\ndef sell(): pass",
    "imports_task.py": "from shop.tasks import sell",
    "imports_module.py": "import shop.tasks",
    "forgot.py": "from celery import Task, current_app, current_task\ndef sell(): pass",
    "broken.py": "import a_missing_library",
    "outdated.py": "from celery import shared_task\n@shared_task(packable=False)\ndef charge(): pass",
}


@pytest.fixture
def check(tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)

    def run(modules):
        env = os.environ | {"PUNCTUAL_TASK_MODULES": modules}
        result = subprocess.run(
            launcher.argv("check-modules"), cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        )
        return result.returncode, result.stderr

    return run


def test_only_a_module_without_targets_causes_a_warning(check):
    code, output = check("shop,shop.tasks,imports_task,imports_module,forgot,workers.targets.debug")
    assert (code, re.findall(r"MODULES: (\S+)", output)) == (0, ["forgot"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "problem"),
    [
        ("app.tasks", "hidden by Punctual's own package app"),
        ("web.jobs", "hidden by Punctual's own package web"),
        ("shop.taks", "shop.taks was not found"),
        ("broken", "No module named 'a_missing_library'"),
        ("outdated", "outdated gives outdated.charge the option packable. Rename it to batchable."),
    ],
)
def test_a_module_that_cannot_be_loaded_stops_the_start(check, module, problem):
    code, output = check(module)
    assert code == 1
    assert problem in output.splitlines()[-1]


@pytest.mark.thorough
def test_a_worker_that_skips_broken_modules_does_not_offer_a_target_with_packable(check, tmp_path):
    program = "from workers import task_modules as t; print(*t.load(skips_broken=True)); print(*t.celery_app.tasks)"
    env = os.environ | {"PUNCTUAL_TASK_MODULES": "outdated,shop.tasks", "PYTHONPATH": str(tmp_path)}
    result = module_check.run(env)  # it also collects the warnings about the modules
    assert result.problems == ["outdated gives outdated.charge the option packable. Rename it to batchable."]
    broken, targets = subprocess.check_output(
        [sys.executable, "-c", program], cwd=ROOT, env=env, text=True
    ).splitlines()
    assert broken == "outdated"
    assert ("outdated.charge" in targets, "shop.tasks." in targets) == (False, True)


@pytest.mark.slow
def test_the_check_names_a_module_that_ends_the_process_and_the_files_of_broken_ones(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "library").mkdir()
    files = {
        "crashes.py": "import os\nos.write(2, b'refused a-secret-value')\nos._exit(3)",
        "library/raises.py": "1 / 0",
        "library/typo.py": "def (",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    secret = {"PUNCTUAL_SECRETS": "TOKEN@shell", "PUNCTUAL_SECRET_TOKEN": "a-secret-value"}
    result = module_check.run(os.environ | secret | {"PUNCTUAL_TASK_MODULES": "crashes,library.raises,library.typo"})
    assert [problem.split()[0] for problem in result.problems] == ["crashes", "library.raises", "library.typo"]
    assert "ended with code 3: refused" in result.problems[0]
    assert "a-secret-value" not in f"{result.problems} {result.worker_env}"
    assert result.files == [tmp_path / "library/raises.py", tmp_path / "library/typo.py"]


@pytest.mark.slow
def test_a_package_that_punctual_hides_is_named_and_stops_no_module_that_can_be_imported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    files = {
        "app/models.py": "class Task: ...\nclass Customer: ...",
        "web.py": "",
        "deploy/nginx.conf": "",
        "gets_ours.py": f"from app.models import Task\n{FILES['shop/tasks.py']}",
        "fails.py": "from app.models import Customer",
        "broken.py": FILES["broken.py"],
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    result = module_check.run(os.environ | {"PUNCTUAL_TASK_MODULES": "gets_ours,fails,broken"})
    collision = f"{tmp_path}/app is hidden by Punctual's own package app"
    assert [warning.split()[0] for warning in result.warnings] == [f"{tmp_path}/app", f"{tmp_path}/web.py"]
    assert collision in result.warnings[0]
    assert {problem.split()[0]: collision in problem for problem in result.problems} == {"fails": True, "broken": False}
    assert collision in result.output


@pytest.mark.slow
def test_a_worker_that_is_drained_while_it_imports_exits_with_0(tmp_path):
    (tmp_path / "endless.py").write_text("import time\nprint('importing', flush=True)\nwhile True: time.sleep(0.1)")
    argv = [sys.executable, "-m", "celery", "-A", "workers.main:celery_app", "worker"]
    env = os.environ | {"PUNCTUAL_TASK_MODULES": "endless", "PYTHONPATH": str(tmp_path)}
    with subprocess.Popen(argv, cwd=ROOT, env=env, stdout=subprocess.PIPE) as worker:
        try:
            assert worker.stdout.readline() == b"importing\n"
            worker.send_signal(signal.SIGUSR2)
            assert worker.wait(60) == 0
        finally:
            worker.kill()
