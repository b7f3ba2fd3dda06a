"""The alerting rules and the dashboard of deploy/monitoring, and promtool to evaluate them."""

import json
import shutil
import subprocess

import pytest
import yaml

from support.stores import ROOT

MONITORING = ROOT / "deploy/monitoring"
RULES = [rule for group in yaml.safe_load((MONITORING / "rules.yml").read_text())["groups"] for rule in group["rules"]]
DASHBOARD = json.loads((MONITORING / "grafana/punctual.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
PANEL_QUERIES = [target["expr"] for panel in PANELS for target in panel["targets"]]

INSTALLATIONS = [
    {"namespace": "production", "installation": "shop"},
    {"namespace": "production", "installation": "billing"},
    {"namespace": "staging", "installation": "shop"},
]
"""The target labels of three Helm releases. Each of the others differs from the first in one label."""


def run_promtool(*arguments):
    """Run promtool, and return its exit code and its output."""
    path = shutil.which("promtool") or shutil.which("promtool", path=ROOT / ".data/prometheus/usr/bin")
    if path is None:
        pytest.skip("needs promtool: Debian's package prometheus has it")
    result = subprocess.run([path, *arguments], check=False, capture_output=True, text=True)
    return result.returncode, result.stdout + result.stderr


def check_rules(tests, folder, interval="15s"):
    """Assert that the rules pass these tests, which have the format of rules_test.yml."""
    path = folder / "rules_test.yml"
    content = {"rule_files": [str(MONITORING / "rules.yml")], "evaluation_interval": interval, "tests": tests}
    path.write_text(json.dumps(content))
    code, output = run_promtool("test", "rules", str(path))
    assert code == 0, output


def series_name(name, labels):
    """Return the name of a series with its labels, in PromQL's notation."""
    pairs = ",".join(f"{label}={json.dumps(value)}" for label, value in sorted(labels.items()) if value)
    return f"{name}{{{pairs}}}"
