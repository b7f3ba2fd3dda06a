"""Tables, links and code in the documentation match the product."""

import ast
import base64
import importlib
import inspect
import re
import secrets
import shlex
import shutil
import subprocess
from configparser import ConfigParser
from datetime import UTC, datetime

import pytest
from support.stores import ROOT

from app import enums

TARGETS = ("debug.echo", "debug.fail", "debug.sleep", "http.request", "shell.run", "upstream.wait")
PAGES = [ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md")] + sorted(
    (ROOT / "docs").rglob("*.md")
)


def test_no_example_needs_a_date_that_will_soon_have_passed():
    in_future = (
        r"(?:--(?:until|slot|at|starts-at|ends-at) |\b(?:until|slot|at|starts_at|ends_at)\"?: )[\"']?20[0-7]\d-\S+"
    )
    assert [(page.name, found) for page in PAGES for found in re.findall(in_future, page.read_text())] == []


def test_celery_page_shows_the_tested_apps():
    text = "".join(page.read_text() for page in PAGES)
    examples = re.findall(r"<!-- (\S+\.py) -->\n```python\n(.*?)```", text, re.DOTALL)
    assert {name for name, _ in examples} == {
        f"tests/strangers/{name}.py" for name in ("billing", "schedules", "django_site/billing/celery")
    }
    assert [name for name, source in examples if source != (ROOT / name).read_text()] == []


def test_guides_show_the_current_files_of_the_examples():
    text = "".join(page.read_text() for page in PAGES)
    shown = re.findall(r"<!-- source: (\S+) -->\n```\w+\n(.*?)```", text, re.DOTALL)
    assert len(shown) == text.count("<!-- source: ") > 0
    assert [name for name, source in shown if source != (ROOT / name).read_text()] == []


@pytest.mark.parametrize(
    "page", [page for page in PAGES if page.stem.lower() != "changelog"], ids=lambda page: page.name
)
def test_documentation_names_existing_metrics(page):
    text = page.read_text()
    metrics = set(re.findall(r"`(punctual_\w+(?:_seconds|_runs|_ratio|_total|_processes))`", text))
    declared = (ROOT / "docs/reference/metrics.md").read_text()
    assert [name for name in metrics if name.removesuffix("_total") not in declared] == []


def test_architecture_page_names_existing_functions():
    section = (ROOT / "docs/architecture.md").read_text().partition("\n## The path of a run\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(\S+\.py)` \| (.+?) \|", section, re.MULTILINE)
    listed = [(file, name) for file, names in rows for name in re.findall(r"`([\w.]+)`", names)]
    assert len(listed) >= len(rows) > 0
    assert [(file, name) for file, name in listed if name not in definitions(ROOT / file)] == []


def definitions(path):
    """Return the functions and classes of a module, and the methods as `Class.method`."""
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
    top = [node for node in ast.parse(path.read_text()).body if isinstance(node, kinds)]
    methods = {f"{node.name}.{inner.name}" for node in top for inner in node.body if isinstance(inner, kinds)}
    return {node.name for node in top} | methods


def test_state_diagram_shows_every_state_of_a_run():
    page = (ROOT / "docs/architecture.md").read_text().partition("stateDiagram")[2].partition("```")[0]
    assert set(re.findall(r"^ {4}\S+ --> (\w+)", page, re.MULTILINE)) == {*enums.RunState}


def test_systemd_unit_starts_the_command_of_the_procfile(tmp_path):
    unit = ConfigParser(interpolation=None, strict=False)
    unit.optionxform = str
    path = ROOT / "deploy/systemd/punctual@.service"
    unit.read(path)
    service = unit["Service"]
    assert (service["Restart"], service["KillMode"]) == ("always", "mixed")
    assert int(service["TimeoutStopSec"]) >= 60
    assert service["OOMPolicy"] == "continue"
    (tmp_path / "Procfile").write_text('beat: printf %s wrong\nworker: printf %s "$0 ${HOST:-here}"\n')
    command = service["ExecStart"].replace("%i", "worker-2").replace("%%", "%").replace("$$", "$")
    result = subprocess.run(shlex.split(command), cwd=tmp_path, env={}, capture_output=True, text=True, check=True)
    assert result.stdout == "/bin/sh here"
    (tmp_path / ".venv").mkdir()
    result = subprocess.run(shlex.split(command), cwd=tmp_path, env={}, capture_output=True, text=True, check=False)
    assert (str(result.returncode), result.stdout) == (service["RestartPreventExitStatus"], "")
    assert "run script/setup" in result.stderr
    if analyze := shutil.which("systemd-analyze"):
        started = tmp_path / "punctual@worker-2.service"
        started.write_text(path.read_text())
        checked = subprocess.run([analyze, "verify", started], capture_output=True, text=True, check=False)
        assert (checked.returncode, checked.stderr) == (0, "")


def test_security_page_names_only_existing_users():
    page = (ROOT / "docs/guides/operating/security.md").read_text()
    permissions = ROOT / "deploy/permissions"
    statements = "".join(path.read_text() for path in permissions.iterdir())
    users = set(re.findall(r"\bpunctual_(?:web|beat|worker|owner|flower|backup)\b", statements))
    assert set(re.findall(r"`(punctual_\w+)`", page)) <= users


def test_pages_page_names_existing_web_pages():
    paths = re.findall(r"^\| `(/\S*)` \|", (ROOT / "docs/guides/pages.md").read_text(), re.MULTILINE)
    sources = "".join(path.read_text() for path in (ROOT / "web/ui").rglob("*.py"))
    assert paths
    assert set(paths) <= set(re.findall(r'@blp\.(?:get|route)\("([^"]+)"', sources))


def test_targets_page_lists_the_arguments_of_built_in_targets():
    sections = re.split(
        r"^## `([\w.]+)`$", (ROOT / "docs/reference/built-in-targets.md").read_text(), flags=re.MULTILINE
    )[1:]
    tables = {name: _rows(body) for name, body in zip(sections[::2], sections[1::2], strict=True)}
    assert tables == {name: _kwargs(name) for name in tables}
    assert sorted(tables) == sorted(TARGETS)


def _rows(section):
    rows = re.findall(r"^\| `(\w+)` \| ([^|]*?) ?\|", section, re.MULTILINE)
    return [(name, default == "required") for name, default in rows]


def _kwargs(target):
    module, function = target.split(".")
    task = getattr(importlib.import_module(f"workers.targets.{module}"), function)
    run = getattr(task, "run", task)  # `upstream.wait` is registered after the task modules
    parameters = [
        p for p in inspect.signature(run).parameters.values() if p.kind not in {p.VAR_POSITIONAL, p.VAR_KEYWORD}
    ]
    return [(parameter.name, parameter.default is parameter.empty) for parameter in parameters]


def test_signature_example_accepts_valid_and_rejects_forged_requests():
    from app.outgoing import safe_http  # noqa: PLC0415 - only after the environment stands

    [lines] = re.findall(
        r"<!-- verify -->\n```python\n(.+?)```", (ROOT / "docs/reference/built-in-targets.md").read_text(), re.DOTALL
    )
    there = {}
    exec(lines, there)
    key = secrets.token_bytes(32)
    headers = safe_http.sign((key,), "run", int(datetime.now(UTC).timestamp()), b"[1]")
    assert there["receive"](b"[1]", headers, "whsec_" + base64.b64encode(key).decode()) == [1]
    with pytest.raises(there["WebhookVerificationError"]):
        there["receive"](b"[2]", headers, "whsec_" + base64.b64encode(key).decode())
