import contextlib
import json
from xml.etree import ElementTree as ET

import pytest

from bench import chart, commits, environment, figures, history, peers, shapes, usage
from bench.__main__ import main
from bench.catalog import AGED, BENCHMARKS, GROUPS, HEADLINE, selected
from bench.figures import STOCK, Figure, Row


def test_a_shorter_time_and_a_higher_rate_are_better():
    def row(unit: str, value: float) -> Row:
        return Row(name="x", unit=unit, system="any", values=[value])

    assert figures.ratio(row("s", 2.0), row("s", 10.0)) == 5.0
    assert figures.ratio(row("runs/s", 2000.0), row("runs/s", 500.0)) == 4.0
    assert figures.ratio(row("ms", 3.0), row("ms", -300.0)) is None


def test_a_row_has_the_values_of_all_rounds_for_a_measurement_and_a_system():
    rows = figures.rows(
        [
            Figure(name="last started", value=3.0, unit="s"),
            Figure(name="last started", value=9.0, unit="s", system=STOCK),
            Figure(name="last started", value=1.0, unit="s"),
            Figure(name="last started", value=2.0, unit="s"),
        ]
    )
    assert [(row.system, row.values, row.median) for row in rows] == [
        ("punctual", [3.0, 1.0, 2.0], 2.0),
        ("stock", [9.0], 9.0),
    ]
    ours, stock = figures.table(rows).splitlines()[1:]
    assert ours.split()[-5:] == ["2.00", "3.00", "1.00", "s", "4.5x"]
    assert stock.startswith("last started, stock ")
    assert stock.split()[-1] == "s"


def test_the_table_and_the_chart_compare_medians_with_a_peer():
    rows = [
        Row(name="burst", unit="s", system="punctual", values=[2.0, 3.0, 4.4]),
        Row(name="burst", unit="s", system="a & b", values=[1.5]),
    ]
    assert figures.table(rows).endswith("burst: Punctual takes 2.00 times as long as a & b, 2.93 in its worst round")
    bars = ET.fromstring(chart.draw(rows)).findall("{*}g")
    assert [(name.text, bar.get("width"), value.text) for name, bar, _, value in bars] == [
        ("a & b", "150", "1.5 s"),
        ("Punctual", "300", "3.0 s"),
    ]


def test_the_worst_round_of_a_rate_is_the_lowest():
    assert Row(name="x", unit="runs/s", system="any", values=[2.0, 1.0, 3.0]).worst == 1.0


def test_each_benchmark_is_selected_once_and_a_group_selects_its_members():
    on_request = {"size-10m", "idle-after-burst", "idle-hour", "interfaces"}
    assert selected([]) == [name for name in BENCHMARKS if name not in on_request]
    assert selected([], is_tiny=True) == list(BENCHMARKS)
    assert selected(["stock", "burst"]) == ["steady", "stock-steady", "burst", "stock-burst"]
    assert {member for members in GROUPS.values() for member in members} <= BENCHMARKS.keys()


@pytest.fixture
def saved(monkeypatch, tmp_path):
    """The file to which `main` saves two rounds of two benchmarks that need no servers."""
    path = tmp_path / "results.json"
    monkeypatch.setattr("bench.lateness.soon", list)
    monkeypatch.setattr("bench.lateness.steady", lambda: [Figure(name="median delay", value=3.0, unit="ms")])
    monkeypatch.setattr(environment, "stores", contextlib.nullcontext)
    monkeypatch.setattr(environment, "clean", lambda: None)
    monkeypatch.setattr("deploy.server.supervisor.interrupts.interrupt_on_signal", lambda: None)
    monkeypatch.setattr("sys.argv", ["bench", "soon", "steady", "--rounds=2", f"--json={path}"])
    return path


CANCELLED = """\
2090-01-01 00:00:00.000 UTC [7] ERROR:  canceling statement due to statement timeout
2090-01-01 00:00:00.000 UTC [8] ERROR:  division by zero
2090-01-01 00:00:00.000 UTC [8] STATEMENT:  SELECT 1 / 0
2090-01-01 00:00:00.000 UTC [7] STATEMENT:  SELECT *
\tFROM runs
"""


def test_each_round_reports_its_own_cancelled_statements_and_cpu_seconds(saved, monkeypatch, tmp_path, capsys):
    log = tmp_path / "postgresql.log"
    log.write_text(CANCELLED)
    cancellations = iter([2, 0])

    def soon():
        log.write_text(log.read_text() + CANCELLED * next(cancellations))
        return usage.by_kind("burst", {"beats": 1.5, "PostgreSQL": 4.0})

    monkeypatch.setattr("bench.lateness.soon", soon)
    monkeypatch.setattr(environment, "stores", lambda: contextlib.nullcontext(log))
    assert main() == 0
    values = {row["name"]: row["values"] for row in json.loads(saved.read_text())}
    assert values["soon: cancelled statements"] == [2, 0]
    assert values["steady: cancelled statements"] == [0, 0]
    output = capsys.readouterr().err
    assert "2 cancelled by statement timeout: SELECT * FROM runs\n" in output
    assert output.count("CPU s: beats 1.5; PostgreSQL 4.0\n") == 2


def test_the_results_are_kept_if_the_clean_up_fails(saved, monkeypatch):
    @contextlib.contextmanager
    def stores():
        yield
        raise ConnectionError

    monkeypatch.setattr(environment, "stores", stores)
    with pytest.raises(ConnectionError):
        main()
    assert [row["values"] for row in json.loads(saved.read_text())] == [[3.0, 3.0]]


@pytest.mark.parametrize("error", [environment.NotReached("too few runs"), AttributeError("no such name")])
def test_a_benchmark_that_fails_is_named_and_the_results_of_the_others_are_kept(error, saved, monkeypatch, capsys):
    def fail():
        raise error

    monkeypatch.setattr("bench.lateness.soon", fail)
    assert main() == 1
    output = capsys.readouterr()
    assert "median delay" in output.out
    assert [row["values"] for row in json.loads(saved.read_text())] == [[3.0, 3.0]]
    assert str(error) in output.err
    assert output.err.endswith("bench: these failed and are not in the table: round 1 of soon, round 2 of soon\n")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["soon", "--aged", "5"], "give at least 200"),
        (["--aged", "soon"], "'soon' is not a number of tasks"),
        (["soon", "--aged", "--save"], "omit --save or --aged"),
        (["stock-burst", "--aged"], "none of these benchmarks supports --aged"),
    ],
)
def test_a_wrong_use_of_an_aged_database_is_rejected(words, message, monkeypatch, capsys):
    monkeypatch.delenv(history.VARIABLE, raising=False)
    monkeypatch.setattr("sys.argv", ["bench", *words])
    with pytest.raises(SystemExit):
        main()
    assert message in capsys.readouterr().err


def test_each_benchmark_that_supports_an_aged_database_exists():
    assert {*HEADLINE, "http-burst"} <= AGED <= BENCHMARKS.keys()


@pytest.mark.parametrize(("opened", "limits"), [(100, [10]), (500, [10]), (2_030, [10, 41])])
def test_pg_boss_also_runs_with_at_least_as_many_connections_as_punctual_opened(opened, limits):
    own = [Figure(name=shapes.HTTPS_50.connections_name, value=opened, unit=figures.CONNECTIONS)]
    assert peers.connection_limits(shapes.HTTPS_50, own) == limits


def test_all_figures_of_pg_boss_come_from_its_faster_run():
    shape = shapes.HTTPS_50
    slow = [Figure(name=shape.connections_name, value=500, unit=figures.CONNECTIONS), shape.last_arrival(3.0)]
    fast = [Figure(name=shape.connections_name, value=2_000, unit=figures.CONNECTIONS), shape.last_arrival(2.5)]
    assert peers.fastest(shape, [slow, fast]) == peers.fastest(shape, [fast, slow]) == fast


def test_a_comparison_alternates_the_commits_and_has_rows_for_both(saved, monkeypatch, capsys):
    order = []

    def measure(code, _arguments):
        seconds = 1.0 if code == environment.ROOT else 4.0
        order.append(seconds)
        return [Figure(name="delay", value=seconds, unit="s"), Figure(name="delay", value=9, unit="s", system=STOCK)]

    monkeypatch.setattr(commits, "extract", lambda _commit, folder: folder)
    monkeypatch.setattr(commits, "measure", measure)
    monkeypatch.setattr("sys.argv", ["bench", "soon", "--rounds=2", "--against=abc", f"--json={saved}"])
    assert main() == 0
    assert order == [4.0, 1.0, 1.0, 4.0]
    rows = figures.rows(commits.read(saved))
    assert {row.system: row.values for row in rows} == {"abc": [4.0, 4.0], "punctual": [1.0, 1.0], STOCK: [9, 9]}
    assert "Punctual takes 0.25 times as long as abc" in capsys.readouterr().out
