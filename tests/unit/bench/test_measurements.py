"""The results of `script/bench` and `script/drill` are saved, and become the figures of the manual."""

import contextlib
import json
import re
import shutil
import socket

import pytest
from manual.markdown import ROOT, Undescribed
from manual.measured import faults, pages, performance, store
from manual.measured.lookup import Lookup

from bench import __main__ as bench
from bench import catalog, environment, saved, scale, shapes
from bench.figures import PG_BOSS, PUNCTUAL, Figure
from drill import __main__ as drill
from drill import checker, runner, scenarios, shortage_faults
from drill.faults import Bound
from punctual.cli import version

README = ROOT / "README.md"
RELIABILITY = ROOT / "docs/explanation/reliability.md"


def store_on_this_machine(path):
    """Give the saved results the machine and release of the test. Saving drops those of another machine."""
    results = store.load(path)
    for result in results.values():
        result["machine"] = store.machine()
        result["release"] = "9.1.0"
    path.write_text(json.dumps(results))


@pytest.fixture(autouse=True)
def _copied_results(monkeypatch, tmp_path):
    monkeypatch.setattr(version, "read", lambda: "9.1.0.dev0")
    monkeypatch.setenv("BROKER_URL", "amqp://127.0.0.1/unused")
    for name in ("BENCH", "DRILL"):
        copy = tmp_path / f"{name}.json"
        shutil.copy(getattr(store, name), copy)
        monkeypatch.setattr(store, name, copy)
        store_on_this_machine(copy)
    monkeypatch.setattr("deploy.server.supervisor.interrupts.interrupt_on_signal", lambda: None)


@pytest.fixture
def run_bench(monkeypatch):
    """Run `script/bench` without servers. Each round of the benchmark `daily` returns the next of the values."""
    monkeypatch.setenv(scale.VARIABLE, "")
    monkeypatch.setattr(environment, "stores", contextlib.nullcontext)
    monkeypatch.setattr(environment, "clean", lambda: None)
    # importing its own module would need the servers of stock Celery
    monkeypatch.setitem(catalog.BENCHMARKS, "daily", catalog.BENCHMARKS["burst"])

    def run(*arguments, values=(), name=performance.DAILY):
        remaining = iter(values)
        monkeypatch.setattr("bench.bursts.burst", lambda: [Figure(name=name, value=next(remaining), unit="s")])
        monkeypatch.setattr("sys.argv", ["bench", "daily", *arguments])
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
    result = after.pop("daily")
    before.pop("daily", None)
    assert before
    assert after == before
    assert result["command"] == "script/bench daily --rounds=3 --save"
    assert result["machine"] == store.machine()
    assert (result["release"], result["broker"], result["rounds"]) == ("9.1.0", "RabbitMQ", 3)
    assert result["figures"][0]["values"] == [1.0, 9.0, 4.0]


def test_a_saved_delay_appears_in_the_pages_with_its_machine_and_is_bold_above_the_bound(run_bench, monkeypatch):
    monkeypatch.setattr(store, "machine", lambda: {"processor": "Abacus", "cores": 7})
    run_bench("--rounds=3", "--save", values=[12.34, 15.0, 1.0])
    page = pages.render(RELIABILITY)
    assert "| 10,000 daily no-op functions | **12.3 s** (worst of 3: **15.0 s**) |  | RabbitMQ | `daily` |" in page
    assert "Measured with Punctual 9.1.0 on 7 cores (Abacus)." in page


def test_a_result_from_another_machine_removes_all_other_rows_of_its_table(run_bench, monkeypatch):
    other = "defaults-threads"
    shown = pages.shown_figures(other)
    saved.save(other, [Figure(name=name, system=system, value=1.0, unit="s") for name, system in shown], 1)
    assert f"`{other}` |" in pages.render(RELIABILITY)
    monkeypatch.setattr(store, "machine", lambda: {"processor": "Abacus", "cores": 7})
    run_bench("--rounds=1", "--save", values=[1.0])
    shown_results = [name for name in store.load(store.BENCH) if pages.shown_figures(name) and name != "steady-cost"]
    assert shown_results == ["daily", "idle-service", "shards", "shards-split", "size-10m"]
    assert "Abacus" not in pages.render(ROOT / "docs/guides/operating/shards.md")
    rows = [line for line in performance.table(Lookup()).splitlines() if line.startswith("| ")]
    assert [row.split(" | ")[0] for row in rows[2:]] == ["| 10,000 daily no-op functions"]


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
    assert "On 7 cores (Abacus), Punctual 9.1.0 delivered 10,000 HTTPS requests" in readme
    assert "within 12.3 s" in readme


def save_rounds(benchmark, values):
    """Save rounds that each have one value for all required figures."""
    measured = []
    for value in values:
        for name, system in pages.shown_figures(benchmark):
            measured.append(Figure(name=name, system=system, value=value, unit="s"))
    saved.save(benchmark, measured, len(values))


def unwrapped(path):
    return " ".join(pages.render(path).split())


def test_the_pages_show_the_worst_round_of_a_burst():
    benchmark = "peers-https-50-redis"
    save_rounds(benchmark, [6.0, 10.6, 6.0])
    assert "With Redis as the broker, the median was 6.0 s and the worst round 10.6 s" in unwrapped(README)
    assert f"| 6.0 s (worst of 3: **10.6 s**) | pg-boss: 6.0 s | Redis | `{benchmark}` |" in pages.render(RELIABILITY)


def test_the_cost_of_a_burst_is_shown_in_cpu_seconds_per_thousand_requests():
    save_rounds("peers-https-50", [1300.0, 2400.0, 900.0])  # microseconds per request
    assert "1.3 CPU seconds per 1,000 requests" in unwrapped(README)
    assert "1.3 CPU seconds per 1,000 requests" in unwrapped(RELIABILITY)
    assert "50,000 requests need 65 CPU seconds, or at least 7 such cores" in unwrapped(RELIABILITY)


def test_the_ratio_of_a_burst_is_shown_beside_its_connections_and_cpu_time():
    shape = shapes.HTTPS_50
    measured = []
    for system, seconds, connections, cost in ((PUNCTUAL, 1.5, 2_000, 600), (PG_BOSS, 3.0, 500, 260)):
        measured += [
            shape.last_arrival(seconds, system),
            Figure(name=shape.connections_name, value=connections, unit="connections", system=system),
            Figure(name=shape.processor_name, value=cost, unit="µs", system=system),
        ]
    saved.save("peers-https-50", measured, 1)
    assert "| RabbitMQ | 0.50 | 2,000 | 500 | 600 µs | 260 µs |" in pages.render(RELIABILITY)
    assert "0.26 CPU seconds per 1,000 requests, and opened 500 connections; Punctual opened 2,000" in unwrapped(README)


def test_the_cost_of_a_single_run_is_shown_beside_stock_celery():
    save_rounds("steady-cost", [1.0, 3.0])
    assert "| stock Celery | 2.0 s | 2.0 s | 2.0 s | 2.0 s | 2.0 s |\n" in pages.render(RELIABILITY)


def test_each_measured_part_names_a_shared_release_once(monkeypatch, tmp_path):
    monkeypatch.setattr(store, "MACHINES", shutil.copyfile(store.MACHINES, tmp_path / "machines.json"))
    store_on_this_machine(store.MACHINES)
    for path in pages.PAGES:
        for part in pages.PART.finditer(pages.render(path)):
            assert part[0].count("9.1.0") == 1, part["name"]


def test_benchmarks_of_different_releases_each_name_their_own(monkeypatch):
    monkeypatch.setattr(version, "read", lambda: "9.2.0")
    save_rounds("peers-https-50-redis", [1.0])
    table = performance.table(Lookup())
    assert "| `peers-https-50` | 9.1.0 |" in table
    assert "| `peers-https-50-redis` | 9.2.0 |" in table
    assert "Punctual 9" not in table
    assert "With Punctual 9.2.0 and Redis as the broker" in unwrapped(README)


def test_faults_of_different_releases_each_name_their_own(run_drill, monkeypatch):
    monkeypatch.setattr(version, "read", lambda: "9.2.0")
    run_drill(runner.Result(fault="leader killed", bound=Bound(worst=8)), "--save")
    assert faults.table().count("| 9.2.0 |") == 1
    assert faults.table().count("| 9.1.0 |") == len(store.load(store.DRILL)) - 1
    assert "Punctual 9" not in faults.table()


@pytest.mark.parametrize(
    ("name", "url", "broker"),
    [
        ("daily", "amqps://127.0.0.1/unused", "RabbitMQ"),
        ("daily", "redis://:amqp@127.0.0.1/1", "Redis"),
        ("daily", "", "Redis"),
        ("peers-https-50-redis", "amqp://127.0.0.1/unused", "Redis"),
        ("idle-service", "amqp://127.0.0.1/unused", "Redis"),
        ("apscheduler-daily", "amqp://127.0.0.1/unused", "none"),
    ],
)
def test_a_result_stores_the_broker_that_its_benchmark_used(name, url, broker, monkeypatch):
    monkeypatch.setenv("BROKER_URL", url)
    save_rounds(name, [1.0])
    assert store.load(store.BENCH)[name]["broker"] == broker


def test_no_page_shows_a_redis_result_as_rabbitmq(monkeypatch):
    monkeypatch.delenv("BROKER_URL")
    for name in store.load(store.BENCH):
        save_rounds(name, [1.0])
    for path in pages.PAGES:
        for part in pages.PART.finditer(pages.render(path)):
            if part["name"] in pages.BENCHMARK_PARTS.keys() - {"split"}:
                assert "Redis" in part[0]
                assert "RabbitMQ" not in part[0]


@pytest.mark.parametrize(("url", "brokers"), [("", ["Redis"]), ("amqp://127.0.0.1/unused", ["RabbitMQ", "Redis"])])
@pytest.mark.usefixtures("run_bench")
def test_the_headline_measures_each_available_broker_once_and_names_it(url, brokers, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("BROKER_URL", url)
    monkeypatch.setattr("bench.peers.https_50", lambda: [shapes.HTTPS_50.last_arrival(1.0)])
    monkeypatch.setattr("bench.peers.redis_50", lambda: [shapes.REDIS_50.last_arrival(1.0)])
    monkeypatch.setattr("sys.argv", ["bench", "headline", f"--json={tmp_path / 'all.json'}"])
    assert bench.main() == 0
    output = capsys.readouterr()
    assert re.findall(r"broker: (\w+)", output.err) == brokers
    assert re.findall(r"broker: (\w+)", output.out) == brokers
    assert [row["broker"] for row in store.load(tmp_path / "all.json")] == brokers
    assert ("set TEST_BROKERS" in output.err) == (not url)


def test_only_the_figures_of_the_manual_are_saved(run_bench, monkeypatch, capsys):
    monkeypatch.setattr("bench.lateness.soon", list)
    run_bench("soon", "--rounds=1", "--save", values=[1.0])
    assert "soon is not saved, because no page shows it" in capsys.readouterr().err
    saved.save("daily", [Figure(name=name, value=1.0, unit="s") for name in (performance.DAILY, "other")], 1)
    for name, result in store.load(store.BENCH).items():
        assert result["figures"]
        assert {(entry["name"], entry["system"]) for entry in result["figures"]} == pages.shown_figures(name)


def test_a_long_benchmark_has_only_its_own_number_of_rounds(run_bench, monkeypatch):
    monkeypatch.setitem(catalog.BENCHMARKS, "daily", catalog.BENCHMARKS["daily"]._replace(max_rounds=1))
    assert run_bench("--rounds=3", "--save", values=[1.0, 2.0, 3.0]) == 0
    assert store.load(store.BENCH)["daily"]["rounds"] == 1


def test_a_benchmark_is_not_saved_without_the_option_or_with_a_failed_round(run_bench):
    before = store.load(store.BENCH)
    assert run_bench("--rounds=1", values=[1.0]) == 0
    assert run_bench("--rounds=2", "--save", values=[1.0]) == 1
    assert store.load(store.BENCH) == before


def test_a_benchmark_is_not_saved_if_it_lacks_a_figure_of_the_manual(run_bench, capsys):
    before = store.load(store.BENCH)
    run_bench("--rounds=1", "--save", values=[1.0], name="another size")
    assert store.load(store.BENCH) == before
    assert "daily is not saved" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--save", "--json=unused.json"])
def test_a_tiny_run_cannot_be_saved(run_bench, option, capsys):
    with pytest.raises(SystemExit):
        run_bench("--tiny", option, values=[1.0])
    assert "a tiny run has no valid figures" in capsys.readouterr().err


def test_a_run_with_redis_as_the_broker_cannot_be_saved(run_bench, monkeypatch, capsys):
    monkeypatch.delenv("BROKER_URL")
    with pytest.raises(SystemExit):
        run_bench("--save")
    assert "set TEST_BROKERS" in capsys.readouterr().err


def test_a_tiny_run_fails_if_it_lacks_a_figure_of_the_manual(run_bench, capsys):
    assert run_bench("--tiny", values=[1.0]) == 0
    assert run_bench("--tiny", values=[1.0], name="renamed") == 1
    assert performance.DAILY in capsys.readouterr().err


def test_the_headline_measures_exactly_the_benchmarks_of_the_readme():
    for benchmark in catalog.HEADLINE:
        save_rounds(benchmark, [1.0])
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
