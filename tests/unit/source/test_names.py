"""Names of settings, metrics and columns in files that are not Python, such as manifests, alerts and permissions."""

import re
import subprocess
import sys

import pytest
from support.stores import ROOT

from app import models, settings
from app.settings import old_settings

FOLDERS = ("deploy", "docs", "script")
FILES = [
    path
    for folder in FOLDERS
    for path in sorted((ROOT / folder).rglob("*"))
    if path.is_file() and "__pycache__" not in path.parts  # it changes while the test processes collect
]
FILES += [path for path in sorted(ROOT.iterdir()) if path.is_file() and path.name != ".env"]
OTHERS = settings.CLIENT_VARIABLES | {"PUNCTUAL_WEB_PORT", "PUNCTUAL_SECRET_BILLING", "PUNCTUAL_SECRET_KEY"}
"""Variables of other programs, a variable that Kubernetes sets, and the secrets that the files name."""

MONITORING = (
    "deploy/monitoring/rules.yml",
    "deploy/monitoring/grafana/punctual.json",
    "deploy/kubernetes/base/alerts.yaml",
)


def text_of(path):
    try:
        return path.read_text()
    except UnicodeDecodeError:
        return ""


@pytest.mark.parametrize("path", FILES, ids=lambda path: str(path.relative_to(ROOT)))
def test_files_mention_only_existing_settings(path):
    named = set(re.findall(r"\bPUNCTUAL_[A-Z_]*[A-Z]\b", text_of(path)))
    named = {name for name in named if not name.startswith(settings.CHANNEL_PREFIX)}
    names = (
        settings.Settings.model_fields.keys()
        | OTHERS
        | old_settings.NEW_NAMES.keys()
        | {*settings.PREFERRED_NAMES.values()}
    )
    assert {name for name in named if name.removesuffix("_FILE") not in names} == set()


@pytest.mark.parametrize("name", MONITORING)
def test_alerts_and_dashboards_use_only_exported_metrics_and_labels(name):
    sources = [
        path.read_text() for folder in ("app", "web", "beat", "workers") for path in (ROOT / folder).rglob("*.py")
    ]
    exported = {match for source in sources for match in re.findall(r'"(punctual_\w+)"', source)}
    queries = " ".join(
        re.findall(r'(?:expr"?: )(.*?)(?=\n\s*[\w"]+: |\n\s*[-}])', (ROOT / name).read_text(), re.DOTALL)
    )
    used_metrics = set(re.findall(r"\bpunctual_\w+", queries))
    assert len(used_metrics) > 10
    assert {
        metric for metric in used_metrics if re.sub("_(total|bucket|sum|count)$", "", metric) not in exported
    } == set()
    labels = set(re.findall(r"[{,]\s*(\w+)=~?\\?\"", queries))
    labels |= {label for group in re.findall(r"\bby \(([\w, ]+)\)", queries) for label in group.split(", ")}
    metrics = (ROOT / "app/telemetry/metrics.py").read_text()
    exported_labels = {
        label for match in re.findall(r"\[((?:\"\w+\",? ?)+)\]", metrics) for label in re.findall(r"\w+", match)
    }
    exported_labels |= set(re.findall(r',\s*"(\w+)",?\s*\)', (ROOT / "web/api/system/metrics.py").read_text())) | {
        "le",
        "instance",
        "job",
        "namespace",
        "installation",
    }
    assert labels - exported_labels == set()


def test_permissions_mention_only_existing_columns():
    rights = re.findall(
        r"\('punctual_\w+', '(\w+)', '(.*?)'\)", (ROOT / "deploy/permissions/postgresql.sql").read_text(), re.DOTALL
    )
    assert len(rights) > 20
    for table, granted in rights:
        columns = {
            column for group in re.findall(r"\((.*?)\)", granted, re.DOTALL) for column in re.findall(r"\w+", group)
        }
        assert not columns or columns - set(models.Base.metadata.tables[table].columns.keys()) == set(), table


def test_importing_the_exceptions_for_targets_does_not_import_the_command_line():
    code = "import sys; from punctual import PermanentFailure, RetryLater; print(sorted(sys.modules))"
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert "'punctual.exceptions'" in result.stdout
    assert "'click'" not in result.stdout
