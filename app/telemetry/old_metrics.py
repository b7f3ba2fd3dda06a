"""Names that metrics had in earlier releases, see docs/reference/deprecated.md."""

from collections.abc import Iterator
from copy import copy

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.samples import Sample

OLD_NAMES = {
    "punctual_slo_runs": "punctual_promise_runs",
    "punctual_slo_missed_ratio": "punctual_promise_broken_ratio",
    "punctual_tasks_auto_paused": "punctual_tasks_set_aside",
}
OLD_LABELS = {("punctual_messages_total", "result"): "answer"}
OLD_VALUES = {
    ("move", "acquired"): "taken",
    ("move", "released"): "given_back",
    ("chore", "update_rollups"): "summarise",
    ("chore", "retention"): "keeper",
}


class Registry(CollectorRegistry):
    """Serves metrics under their old names too."""

    def collect(self) -> Iterator[Metric]:
        for original in super().collect():
            metric = copy(original)  # a collector may have cached it
            metric.samples = [each for sample in original.samples for each in _with_old_labels(sample)]
            yield metric
            if name := OLD_NAMES.get(metric.name):
                old = Metric(name, f"Deprecated: use {metric.name}.", metric.type)
                old.samples = [sample._replace(name=name) for sample in metric.samples]
                yield old


def _with_old_labels(sample: Sample) -> Iterator[Sample]:
    labels = sample.labels | {OLD_LABELS.get((sample.name, name), name): value for name, value in sample.labels.items()}
    yield sample._replace(labels=labels)
    old = {name: OLD_VALUES.get((name, value), value) for name, value in labels.items()}
    if old != labels:
        yield sample._replace(labels=old)
