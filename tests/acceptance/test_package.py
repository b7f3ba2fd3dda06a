"""The server as an installed package, started in a project whose files have the same names as Punctual's.

It has the lowest permitted version of each requirement. All other tests use the pinned ones.
"""

import json
import os
import re
import shutil
import subprocess
import zipfile
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from packaging.utils import parse_wheel_filename
from packaging.version import Version
from support import installations, refusals
from support.ports import free_port
from support.stores import need, poll

from app.monitoring import releases
from deploy.server.stores import embedded_stores
from deploy.server.supervisor import leftovers

pytestmark = [pytest.mark.package, pytest.mark.timeout(900)]

KEY = "the-key-of-the-administrator-in-a-file"
NOT_OURS = "raise SystemExit(f'Punctual loaded {__file__}')"
PROJECT = {
    **dict.fromkeys(["app/__init__.py", "app/tasks.py", "web.py", "alembic/__init__.py", "alembic.ini"], NOT_OURS),
    "pyproject.toml": "[tool.alembic]\nversion_locations = ['elsewhere']",
    "key.txt": KEY,
    "no_tasks.py": "import celery",
    "my_tasks.py": "import celery, pathlib\n@celery.shared_task(name='touch')\ndef touch(x): pathlib.Path(x).touch()",
}


class Project:
    def __init__(self, folder, venv):
        self.folder, self.program = folder, venv / "bin/punctual"
        self.env = {
            name: os.environ[name]
            for name in ("PATH", "HOME", "XDG_CACHE_HOME", "PUNCTUAL_PROGRAMS")
            if name in os.environ
        }
        self.env |= {"PORT": str(free_port()), "FLOWER_PORT": str(free_port())}
        self.url = f"http://127.0.0.1:{self.env['PORT']}"
        self.env |= {"PUNCTUAL_ADMIN_KEY_FILE": "key.txt", "PUNCTUAL_KEY": KEY, "PUNCTUAL_URL": self.url}

    def punctual(self, *words, code=0, **env):
        result = subprocess.run(
            [self.program, *words], cwd=self.folder, env=self.env | env, capture_output=True, text=True, check=False
        )
        assert result.returncode == code, result.stdout + result.stderr
        return result.stderr if code else result.stdout

    @contextmanager
    def server(self, **env):
        """Yield the output of a server that is ready."""
        log = self.folder / "output"
        with (
            log.open("w") as file,
            subprocess.Popen(
                [self.program, "server"], cwd=self.folder, env=self.env | env, stdout=file, stderr=file
            ) as process,
        ):
            try:
                poll(lambda: "admin key" in log.read_text() or process.poll() is not None, within=240, every=0.2)
                assert process.poll() is None, log.read_text()
                yield log.read_text()
            finally:
                process.terminate()
        assert process.returncode == 0


@contextmanager
def new_project(venv):
    with embedded_stores.temporary_folder() as folder:
        for name, text in PROJECT.items():
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(text)
        try:
            yield Project(folder, venv)
        finally:
            leftovers.stop_leftovers(folder / ".data")


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    return installations.build(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def venv(built, tmp_path_factory):
    folder = tmp_path_factory.mktemp("venv")
    installations.create(folder, installations.lowest(installations.server_requirements()))
    installations.pip_install(folder, f"{built[1]}[server]")
    return folder


@pytest.fixture(scope="module")
def client_venv(built, tmp_path_factory):
    folder = tmp_path_factory.mktemp("client")
    installations.create(folder, installations.lowest(installations.client_requirements()))
    installations.pip_install(folder, built[1])
    return folder


@pytest.fixture
def project(venv):
    with new_project(venv) as project:
        yield project


def files(venv):
    return {path: path.stat().st_mtime for path in venv.rglob("*") if path.suffix != ".pyc" and path.is_file()}


def assert_serves(project, output):
    for name, schedule in {"once": ("--at", "2s"), "cron": ("--cron", "* * * * *")}.items():
        project.punctual("tasks", "create", "--name", name, "--target", "touch", "--set", f'args=["{name}"]', *schedule)
    poll(lambda: (project.folder / "once").exists() and (project.folder / "cron").exists(), within=150)
    with httpx.Client(base_url=project.url, follow_redirects=True, timeout=60) as browser:
        page = browser.get(re.search(r"sign in +(\S+)", output)[1]).raise_for_status()
        assets = re.findall(r'(?:href|src)="(/[^"]+\.(?:css|js)\b[^"]*)"', page.text)
        assert {browser.get(asset).status_code for asset in assets} == {200}
        assert "</table>" in browser.get("/manual/index.md").raise_for_status().text
        assert "pause-and-cancel.md#" in browser.get("/manual?q=retry+failed+runs").raise_for_status().text
        assert '<h1 id="changelog">' in browser.get("/manual/changelog.md").raise_for_status().text
        flower, *login = re.search(r"Flower +(\S+) +\(user (\w+), password (\S+)\)", output).groups()
    with httpx.Client(transport=httpx.HTTPTransport(retries=8), timeout=60) as browser:  # it may still be starting
        assert "Flower" in browser.get(flower, auth=tuple(login)).raise_for_status().text


def test_the_wheel_adds_only_the_package_punctual(built):
    with zipfile.ZipFile(built[1]) as wheel:
        assert {name.partition("/")[0] for name in wheel.namelist() if ".dist-info/" not in name} == {"punctual"}


def test_without_the_extra_the_commands_of_the_server_name_it(client_venv, built):
    version = parse_wheel_filename(built[1].name)[1]
    with new_project(client_venv) as project:
        assert project.punctual("--version") == f"punctual {version}\n"
        for command in ("server", "worker"):
            assert 'pip install ".[server]"' in project.punctual(command, code=1)


def test_the_help_names_the_manual_of_the_wheel(client_venv):
    with new_project(client_venv) as project:
        folder = Path(project.punctual("--help").splitlines()[-1].strip())
    assert folder.is_relative_to(client_venv.resolve())
    assert (folder / "reference/commands.md").is_file()


def test_the_wheel_runs_tasks_backs_up_and_restores_in_the_users_folder(project, venv, client_venv):
    before = files(venv)
    with project.server(PUNCTUAL_TASK_MODULES="my_tasks,no_tasks", PUNCTUAL_HTTP_ALLOW_PRIVATE="on") as output:
        assert re.findall(r"warning: PUNCTUAL_TASK_MODULES: (\w+) .* adds no target", output) == ["no_tasks"]
        assert f"database: embedded PostgreSQL in {project.folder}/.data/postgresql" in output
        assert re.search(r"broker: embedded Redis at redis://127.0.0.1:\d+/1", output)
        assert_serves(project, output)
        client = Project(project.folder, client_venv)
        client.env = project.env
        call = ("--target", "http.request", "--kwargs", json.dumps({"url": f"{project.url}/healthz"}))
        client.punctual("tasks", "create", "--name", "call", *call, "--cron", "0 0 1 1 *")
        assert "succeeded" in client.punctual("tasks", "run", "call", "--wait", "120")
        command = ("tasks", "create", "--name", "command", "--cron", "0 0 1 1 *", "--", "true")
        refusals.paste(client.punctual(*command, code=1), {"PATH": os.defpath})
        client.punctual(*command)
        assert "succeeded" in client.punctual("tasks", "run", "command", "--wait", "120")
        project.punctual("backup")
    [backup] = (project.folder / ".data/backups").glob("*.dump")
    project.punctual("restore", "--force", backup.relative_to(project.folder))
    assert files(venv) == before


@pytest.mark.parametrize("command", ["server", "worker"])
def test_a_task_module_that_punctual_hides_stops_the_start_with_one_line(project, command):
    urls = {name: os.environ[name] for name in embedded_stores.SERVERS}
    [line] = project.punctual(command, code=1, PUNCTUAL_TASK_MODULES="app.tasks", **urls).splitlines()
    assert re.search(r"app\.tasks is hidden .* punctual\.celery\.connect", line)


@pytest.fixture
def source(built, tmp_path):
    """A folder with the files of the sdist, because the checkout may have changes that are not committed."""
    subprocess.run(["tar", "-xof", built[0], "--strip-components=1", "--exclude=PKG-INFO"], cwd=tmp_path, check=True)
    return tmp_path


def git(folder, *words):
    need("git", there=shutil.which("git"))
    options = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *options, *words], cwd=folder, check=True)


def commit_all(folder):
    git(folder, "init", "-q")
    git(folder, "add", ".")
    git(folder, "commit", "-qm", "Add all")


def test_a_copy_without_git_installs_and_an_upgrade_installs_each_later_commit(source, tmp_path_factory):
    folder = tmp_path_factory.mktemp("upgraded")
    installations.create(folder)

    def upgrade(url):
        installations.pip_install(folder, "--upgrade", "--no-deps", f"punctual-client @ {url}")
        [record] = folder.glob("lib/*/site-packages/punctual_client-*.dist-info")
        return Version(record.stem.partition("-")[2])

    of_copy = upgrade(source.as_uri())
    commit_all(source)
    first = upgrade(f"git+{source.as_uri()}")
    (source / "punctual/later_fix.py").touch()
    commit_all(source)
    git(source, "tag", "deployed-on-server-2")
    second = upgrade(f"git+{source.as_uri()}")
    assert of_copy < first < second
    assert of_copy.release[:2] == second.release[:2] == releases.CURRENT
    assert list(folder.glob("lib/*/site-packages/punctual/later_fix.py"))


def test_an_installation_from_a_git_url_runs_tasks(project, venv, source):
    commit_all(source)
    for path in venv.glob("lib/*/site-packages/punctual*"):  # the requirements stay, which saves half a minute
        shutil.rmtree(path)
    installations.pip_install(venv, f"punctual-client[server] @ git+{source.as_uri()}")
    with project.server(PUNCTUAL_TASK_MODULES="my_tasks") as output:
        assert_serves(project, output)
