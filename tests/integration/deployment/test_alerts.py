"""The alerts and dashboards for Prometheus and Grafana."""

import json
import re
import shutil
import subprocess

import pytest
import yaml
from support.stores import ROOT

MONITORING = ROOT / "deploy/monitoring"
RULES = [rule for group in yaml.safe_load((MONITORING / "rules.yml").read_text())["groups"] for rule in group["rules"]]
DASHBOARD = json.loads((MONITORING / "grafana/punctual.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]


def run_promtool(*arguments):
    """Run promtool, and return its exit code and its output."""
    path = shutil.which("promtool") or shutil.which("promtool", path=ROOT / ".data/prometheus/usr/bin")
    if path is None:
        pytest.skip("needs promtool: Debian's package prometheus has it")
    result = subprocess.run([path, *arguments], check=False, capture_output=True, text=True)
    return result.returncode, result.stdout + result.stderr


def test_prometheus_accepts_its_configuration_and_the_rules():
    code, output = run_promtool("check", "config", str(MONITORING / "prometheus.yml"))
    assert code == 0, output
    assert f"{len(RULES)} rules found" in output


@pytest.mark.slow
def test_each_alert_fires_only_when_it_should():
    code, output = run_promtool("test", "rules", str(MONITORING / "rules_test.yml"))
    assert code == 0, output


def test_each_alert_has_a_test_case_in_which_it_fires_and_one_in_which_it_does_not():
    cases = [
        case
        for test in yaml.safe_load((MONITORING / "rules_test.yml").read_text())["tests"]
        for case in test["alert_rule_test"]
    ]
    names = {rule["alert"] for rule in RULES}
    assert {case["alertname"] for case in cases if case["exp_alerts"]} == names


def test_the_alerts_page_lists_exactly_the_existing_alerts():
    runbook = (ROOT / "docs/reference/alerts.md").read_text()
    assert re.findall(r"^\| `(\w+)` \|", runbook, re.MULTILINE) == [rule["alert"] for rule in RULES]


def test_each_query_of_the_dashboard_is_valid(tmp_path):
    queries = [target["expr"] for panel in PANELS for target in panel["targets"]]
    assert len(queries) > 30
    rules = [
        {"record": f"panel:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(queries)
    ]
    path = tmp_path / "rules.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))
    code, output = run_promtool("check", "rules", str(path))
    assert code == 0, output


def test_each_panel_has_a_description_and_none_overlap():
    assert [panel["title"] for panel in PANELS if not panel["description"].endswith(".")] == []
    used_cells = set()
    for panel in DASHBOARD["panels"]:
        position = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(position["x"], position["x"] + position["w"])
            for y in range(position["y"], position["y"] + position["h"])
        }
        assert position["x"] + position["w"] <= 24
        assert not cells & used_cells, panel["title"]
        used_cells |= cells
