"""The results of `script/bench` and `script/drill` are saved, and become the figures of the manual."""

import contextlib
import json
import shutil
import socket

import pytest
from manual.markdown import ROOT, Undescribed
from manual.measured import faults, pages, performance, store
from manual.measured.lookup import Lookup

from bench import __main__ as bench
from bench import catalog, environment, figures, saved, scale, shapes
from bench.figures import Figure
from drill import __main__ as drill
from drill import checker, runner, scenarios, shortage_faults
from drill.faults import Bound

README = ROOT / "README.md"
PERFORMANCE = ROOT / "docs/explanation/performance.md"
RELIABILITY = ROOT / "docs/explanation/reliability.md"


def store_on_this_machine(path):
    """Give the saved results the machine of the test, because saving drops those of another."""
    results = store.load(path)
    for result in results.values():
        result["machine"] = store.machine()
    path.write_text(json.dumps(results))


@pytest.fixture(autouse=True)
def _copied_results(monkeypatch, tmp_path):
    for name in ("BENCH", "DRILL"):
        copy = tmp_path / f"{name}.json"
        shutil.copy(getattr(store, name), copy)
        monkeypatch.setattr(store, name, copy)
        store_on_this_machine(copy)
    monkeypatch.setattr("deploy.local.supervisor.interrupts.interrupt_on_signal", lambda: None)


@pytest.fixture
def run_bench(monkeypatch):
    """Run `script/bench` without servers. Each round of the benchmark `burst` returns the next of the values."""
    monkeypatch.setenv(scale.VARIABLE, "")
    monkeypatch.setenv("BROKER_URL", "amqp://127.0.0.1/unused")
    monkeypatch.setattr(environment, "stores", contextlib.nullcontext)
    monkeypatch.setattr(environment, "clean", lambda: None)

    def run(*arguments, values=(), name=performance.FUNCTIONS):
        remaining = iter(values)
        monkeypatch.setattr("bench.bursts.burst", lambda: [Figure(name=name, value=next(remaining), unit="s")])
        monkeypatch.setattr("sys.argv", ["bench", "burst", *arguments])
        return bench.main()

    return run


@pytest.fixture
def run_drill(monkeypatch):
    """Run `script/drill` without servers, with the given result."""

    def run(result, *arguments):
        monkeypatch.setattr(runner, "run", lambda *_: [result])
        monkeypatch.setattr("sys.argv", ["drill", "--seed", "3", *arguments])
        return drill.main()

    return run


def test_saving_replaces_only_the_benchmarks_that_ran(run_bench, tmp_path):
    before = store.load(store.BENCH)
    assert run_bench("--rounds=3", "--save", "--json", str(tmp_path / "all.json"), values=[1.0, 9.0, 4.0]) == 0
    after = store.load(store.BENCH)
    result = after.pop("burst")
    before.pop("burst", None)
    assert before
    assert after == before
    assert result["command"] == "script/bench burst --rounds=3 --save"
    assert result["machine"] == store.machine()
    assert result["rounds"] == 3
    assert result["figures"][0]["values"] == [1.0, 9.0, 4.0]


def test_a_saved_delay_appears_in_the_pages_with_its_machine_and_is_bold_above_the_bound(run_bench, monkeypatch):
    monkeypatch.setattr(store, "machine", lambda: {"processor": "Abacus", "cores": 7})
    run_bench("--rounds=3", "--save", values=[12.34, 15.0, 1.0])
    assert "| 10,000 no-op functions | **12.3 s** | **15.0 s** |  | `burst` | 3 |  |" in pages.render(PERFORMANCE)
    assert "Measured on 7 cores (Abacus)." in pages.render(PERFORMANCE)


def test_a_result_from_another_machine_removes_all_other_rows_of_its_table(run_bench, monkeypatch):
    shown = pages.shown_figures("idle")
    saved.save("idle", [Figure(name=name, system=system, value=1.0, unit="MB") for name, system in shown], 1)
    assert "`idle` |" in pages.render(PERFORMANCE)
    monkeypatch.setattr(store, "machine", lambda: {"processor": "Abacus", "cores": 7})
    run_bench("--rounds=1", "--save", values=[1.0])
    shown_results = [name for name in store.load(store.BENCH) if pages.shown_figures(name) and name != "steady-cost"]
    assert shown_results == ["burst", "shards", "shards-split", "size-10m"]
    assert "Abacus" not in pages.render(ROOT / "docs/guides/operating/shards.md")
    rows = [line for line in performance.table(Lookup()).splitlines() if line.startswith("| ")]
    assert [row.split(" | ")[0] for row in rows[2:]] == [
        "| **Bursts: time until the last run starts**",
        "| 10,000 no-op functions",
    ]


def test_the_results_of_the_drill_are_from_one_machine():
    results = store.load(ROOT / "docs/measurements/drill.json")
    assert len({json.dumps(result["machine"]) for result in results.values()}) == 1


def test_the_benchmarks_of_a_table_are_from_one_machine():
    results = store.load(ROOT / "docs/measurements/bench.json")
    for name, result in results.items():
        for other in pages.shown_beside(name) & results.keys():
            assert results[other]["machine"] == result["machine"], (name, other)


def test_the_first_result_of_a_benchmark_replaces_the_note_in_the_readme(monkeypatch):
    results = store.load(store.BENCH)
    results.pop("peers-https-50", None)
    store.BENCH.write_text(json.dumps(results))
    assert "Not measured yet. Run `script/bench peers-https-50 --save`." in pages.render(README)
    monkeypatch.setattr(store, "machine", lambda: {"processor": "Abacus", "cores": 7})
    shown = pages.shown_figures("peers-https-50")
    saved.save("peers-https-50", [Figure(name=name, system=system, value=12.34, unit="s") for name, system in shown], 1)
    readme = " ".join(pages.render(README).split())
    assert "On 7 cores (Abacus), 10,000 HTTPS requests" in readme
    assert "within 12.3 s" in readme


def save_rounds(benchmark, rounds):
    """Save rounds that each have one value for all required figures, and further figures."""
    measured = []
    for value, further in rounds:
        for name, system in pages.shown_figures(benchmark):
            measured.append(Figure(name=name, system=system, value=value, unit="s"))
        measured += [Figure(name=name, value=each, unit="any") for name, each in further.items()]
    saved.save(benchmark, measured, len(rounds))


def test_the_pages_show_the_worst_round_of_a_burst_with_its_cpu_seconds_and_cancelled_statements():
    benchmark = "peers-https-50-redis"
    database, cancelled = figures.cpu_name(shapes.REDIS_50.name, "PostgreSQL"), figures.cancelled_name(benchmark)
    usual = (6.0, {database: 4.0, cancelled: 0})
    save_rounds(benchmark, [usual, (10.6, {database: 11.0, cancelled: 2}), usual])
    assert "the median was 6.0 s and the worst round 10.6 s" in " ".join(pages.render(README).split())
    page = pages.render(PERFORMANCE)
    assert f"| 6.0 s | **10.6 s** | pg-boss: 6.0 s | `{benchmark}` | 3 | 2 |" in page
    assert "| Redis 2 | 10.6 | 10.6 |  |  |  | 11.0 |  |  | 2 |" in page


def test_the_cost_of_a_single_run_is_shown_beside_stock_celery():
    save_rounds("steady-cost", [(1.0, {}), (3.0, {})])
    assert "| stock Celery | 2.0 s | 2.0 s | 2.0 s | 2.0 s | 3.0 s | 2.0 s |" in pages.render(PERFORMANCE)


def test_a_long_benchmark_has_only_its_own_number_of_rounds(run_bench, monkeypatch):
    monkeypatch.setitem(catalog.BENCHMARKS, "burst", catalog.BENCHMARKS["burst"]._replace(max_rounds=1))
    assert run_bench("--rounds=3", "--save", values=[1.0, 2.0, 3.0]) == 0
    assert store.load(store.BENCH)["burst"]["rounds"] == 1


def test_a_benchmark_is_not_saved_without_the_option_or_with_a_failed_round(run_bench):
    before = store.load(store.BENCH)
    assert run_bench("--rounds=1", values=[1.0]) == 0
    assert run_bench("--rounds=2", "--save", values=[1.0]) == 1
    assert store.load(store.BENCH) == before


def test_a_benchmark_is_not_saved_if_it_lacks_a_figure_of_the_manual(run_bench, capsys):
    before = store.load(store.BENCH)
    run_bench("--rounds=1", "--save", values=[1.0], name="another size")
    assert store.load(store.BENCH) == before
    assert "burst is not saved" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--save", "--json=unused.json"])
def test_a_tiny_run_cannot_be_saved(run_bench, option, capsys):
    with pytest.raises(SystemExit):
        run_bench("--tiny", option, values=[1.0])
    assert "a tiny run has no valid figures" in capsys.readouterr().err


def test_a_run_with_redis_as_the_broker_cannot_be_saved(run_bench, monkeypatch, capsys):
    monkeypatch.delenv("BROKER_URL")
    with pytest.raises(SystemExit):
        run_bench("--save")
    assert "set BROKER_URL" in capsys.readouterr().err


def test_a_tiny_run_fails_if_it_lacks_a_figure_of_the_manual(run_bench, capsys):
    assert run_bench("--tiny", values=[1.0]) == 0
    assert run_bench("--tiny", values=[1.0], name="renamed") == 1
    assert performance.FUNCTIONS in capsys.readouterr().err


def test_the_headline_measures_exactly_the_benchmarks_of_the_readme():
    for benchmark in catalog.HEADLINE:
        save_rounds(benchmark, [(1.0, {})])
    lookup = Lookup()
    performance.headline(lookup)
    assert set(lookup.used) == set(catalog.HEADLINE)


def test_each_measured_part_is_in_a_page():
    text = "".join(path.read_text("utf-8") for path in pages.PAGES)
    names = [match["name"] for match in pages.PART.finditer(text)]
    assert sorted(names) == sorted([*pages.BENCHMARK_PARTS, *pages.DRILL_PARTS])


def test_a_missing_result_names_the_command_that_measures_it():
    store.save(store.BENCH, "peers-https-50", {"figures": [], "machine": store.machine()})
    with pytest.raises(Undescribed, match="script/bench peers-https-50 --save"):
        pages.render(README)


@pytest.mark.parametrize(
    ("model", "name"),
    [
        ("Intel(R) Xeon(R) Processor @ 2.00GHz", "Intel Xeon at 2.0 GHz"),
        ("AMD EPYC 7763 64-Core Processor", "AMD EPYC 7763"),
    ],
)
def test_the_machine_is_described_by_its_processor_and_not_by_its_host_name(model, name, monkeypatch, tmp_path):
    monkeypatch.setattr(store, "CPU_INFO", tmp_path / "cpuinfo")
    store.CPU_INFO.write_text(f"processor\t: 0\nmodel name\t: {model}\n")
    assert store.machine()["processor"] == name
    assert socket.gethostname() not in store.machine().values()


def test_a_saved_fault_replaces_its_row_and_shows_its_missed_bound(run_drill):
    verdict = checker.check([], [], [], faults=[], until=None)
    result = runner.Result(fault="leader killed", bound=Bound(worst=8), verdict=verdict, broken=["2 processes ended"])
    before = store.load(store.DRILL)
    assert run_drill(result) == 1
    assert store.load(store.DRILL) == before
    assert run_drill(result, "--full", "--save") == 1
    assert [name for name, entry in store.load(store.DRILL).items() if entry != before.get(name)] == ["leader killed"]
    page = pages.render(RELIABILITY)
    assert f"| **leader killed** | {faults.EVENTS['leader killed']} | 0 | 0 | 0 | 0 | 0.0 s | 8 s |" in page
    assert "**“leader killed” missed its bound:** 2 processes ended." in page
    assert "`script/drill --seed 3 --full --save`" in page


def test_a_fault_is_shown_with_its_cpu_seconds_and_cancelled_statements():
    seconds = {"worker.1": 2.0, "worker.2": 3.0, "rabbitmq": 1.0, "proxies": 0.5}
    result = {"hits": 3, "worst": 9.0, "median_hit": 4.0, "cpu_at_worst": seconds, "cancelled_statements": 2}
    store.save(store.DRILL, "flood", result | {"machine": store.machine()})
    assert "| flood | 3 | 9.0 s | 4.0 s | 5.0 | 0.0 | 0.0 | 0.0 | 0.5 | 0.0 | 0.0 | 1.0 | 6.5 | 2 |" in faults.costs()


def test_the_short_drill_is_saved_with_its_command(run_drill):
    run_drill(runner.Result(fault="leader killed", bound=Bound(worst=8)), "--save")
    assert "- `script/drill --seed 3 --save`" in pages.render(RELIABILITY)


def test_each_described_fault_exists():
    names = {fault.name for fault in scenarios.all_faults(0, own_rabbitmq=True)}
    needing_root = {fault.name for fault in shortage_faults.FAULTS}
    assert faults.EVENTS.keys() <= names | needing_root


def test_a_new_fault_that_ended_with_an_error_is_shown_without_the_message(run_drill):
    result = runner.Result(fault="flood", bound=Bound(worst=8), broken=["OSError: /home/somebody is full"])
    run_drill(result, "--full", "--save")
    assert "| **flood** |  | unknown | unknown | unknown | unknown | unknown | 8 s |" in faults.table()
    assert "OSError" in faults.table()
    assert "somebody" not in store.DRILL.read_text("utf-8")
