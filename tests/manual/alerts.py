"""The page with all Prometheus alerts, from the annotations of their rules."""

import yaml

from manual import markdown

SOURCE = "deploy/monitoring/rules.yml"

INTRODUCTION = """
# Prometheus alerts

This is the runbook for `deploy/monitoring/rules.yml`. Each alert carries its text in the `description` annotation.
[Monitoring](../guides/operating/monitoring.md#prometheus-alerts) shows how to load the rules.

An alert with severity `page` should wake up the person on call. A `ticket` can wait until morning.

The rules and the dashboard keep installations apart by the target labels `namespace` and `installation`. The Prometheus
Operator sets the first, and the Helm chart's PodMonitors set the second to the release's name. Elsewhere, add a label
to each target, as in `static_configs: [{targets: ["web1:8000"], labels: {namespace: staging}}]`.
"""

OBJECTIVE = """
The service level objective (SLO) is that 99.9% of runs start within 10 s of their scheduled time. The error budget is
the remaining 0.1% of a month's runs. [Capacity planning](../guides/operating/scaling.md) explains the stages of a delay
and the forecast.
"""

SECTIONS = {
    "promise": ("Late runs and the error budget", OBJECTIVE),
    "processes": ("Web processes, beats and workers",),
    "runs": ("Stuck runs, failures and dead letters",),
    "stores": ("Database and broker",),
}
"""The heading and the paragraphs for each group of rules."""


def page():
    parts = []
    for group in yaml.safe_load((markdown.ROOT / SOURCE).read_text("utf-8"))["groups"]:
        heading, *paragraphs = SECTIONS[group["name"]]
        table = markdown.table(["alert", "severity", "meaning and action"], map(_row, group["rules"]))
        parts += [f"## {heading}", *paragraphs, table]
    return markdown.page(SOURCE, INTRODUCTION, *parts)


def _row(rule):
    name = rule["alert"]
    text = markdown.described(rule["annotations"].get("description"), f"The alert {name}", "Add that annotation")
    return [f"`{name}`", rule["labels"]["severity"], text]
