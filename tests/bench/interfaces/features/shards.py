"""The main features on two shards. Each row has a twin without shards, for comparison."""

from bench.interfaces.bench import Bench
from bench.interfaces.features import changes, runs, system, tasks


def main_features(bench: Bench) -> None:
    bench.prefix = "2 shards: "
    tasks.lists(bench)
    tasks.pages(bench)
    runs.lists(bench)
    system.pages(bench)
    changes.saves(bench)
    changes.bulk(bench)
    changes.maintenance(bench)
