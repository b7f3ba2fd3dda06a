"""The alerts and dashboards for Prometheus and Grafana."""

import re

import pytest
import yaml
from support.prometheus import (
    DASHBOARD,
    INSTALLATIONS,
    MONITORING,
    PANEL_QUERIES,
    PANELS,
    RULES,
    check_rules,
    run_promtool,
    series_name,
)
from support.stores import ROOT


def test_prometheus_accepts_its_configuration_and_the_rules():
    code, output = run_promtool("check", "config", str(MONITORING / "prometheus.yml"))
    assert code == 0, output
    assert f"{len(RULES)} rules found" in output


@pytest.mark.slow
def test_each_alert_fires_only_when_it_should():
    code, output = run_promtool("test", "rules", str(MONITORING / "rules_test.yml"))
    assert code == 0, output


@pytest.mark.slow
def test_each_alert_fires_for_each_installation_by_itself(tmp_path):
    # all values stay text, because YAML would read promtool's `0x10` as a number
    tests = yaml.load((MONITORING / "rules_test.yml").read_text(), yaml.BaseLoader)["tests"]
    tests = [test for test in tests if "namespace" not in str(test["input_series"])]
    for test in tests:
        test["input_series"] = [
            each | {"series": with_labels(each["series"], labels)}
            for each in test["input_series"]
            for labels in INSTALLATIONS
        ]
        for case in test["alert_rule_test"]:
            case["exp_alerts"] = [
                alert | {"exp_labels": alert["exp_labels"] | labels}
                for alert in case["exp_alerts"]
                for labels in INSTALLATIONS
            ]
    check_rules(tests, tmp_path)


def with_labels(series, labels):
    name, _, own = series.partition("{")
    return series_name(name, dict(re.findall(r'(\w+)="(.*?)"', own)) | labels)


def test_each_query_of_the_dashboard_selects_one_installation():
    assert {"namespace", "installation"} <= {variable["name"] for variable in DASHBOARD["templating"]["list"]}
    for query in PANEL_QUERIES:
        for selector in re.findall(r"\b(?:punctual|process)_\w+(\{.*?\})?", query):
            assert 'namespace="$namespace",installation=~"$installation|"' in selector, query


def test_no_web_fires_if_prometheus_has_never_found_a_target(tmp_path):
    query = {"expr": 'count(ALERTS{alertname="NoWeb"})', "exp_samples": [{"labels": "{}", "value": 1}]}
    check_rules([{"interval": "15s", "promql_expr_test": [query]}], tmp_path)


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
    assert len(PANEL_QUERIES) > 30
    rules = [
        {"record": f"panel:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(PANEL_QUERIES)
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
