"""The parts of `script/bench interfaces` that need no server. `script/bench --tiny` runs the rest."""

import pkgutil

import httpx
import pytest

from bench.__main__ import main
from bench.interfaces import features, forms, report, selection
from bench.interfaces.report import Kind
from bench.interfaces.rows import BATCH, LINEAR, SIMPLE, Cost, Row, Table

USUAL = Cost(web=0.02, postgresql=0.01, statements=7, pages=900)


def table_of(**rows):
    """Take the expectation of each row, and its costs at the sizes 1 and 10."""
    table = Table()
    for feature, (expectation, small, large) in rows.items():
        row = Row(feature=feature, interface="page", expectation=expectation)
        table.add(row, 1, small)
        table.add(row, 10, large)
    return table


def test_failures_rank_before_slow_rows_and_those_before_growing_ones():
    table = table_of(
        export=(LINEAR, Cost(client=1.5), Cost(client=15)),
        statements=(SIMPLE, USUAL, Cost(statements=49)),
        pages=(BATCH, USUAL, Cost(pages=90_000)),
        slow=(SIMPLE, Cost(web=0.2, postgresql=0.2), Cost(web=0.2, postgresql=0.2)),
        slower=(SIMPLE, Cost(web=0.9), Cost(web=0.9)),
        fine=(SIMPLE, USUAL, Cost(web=0.1, client=0.1, statements=9, pages=2_800)),
        broken=(SIMPLE, USUAL, Cost(problem="status 503")),
    )
    assert [(gap.kind, gap.row.removesuffix(" | page")) for gap in report.gaps(table)] == [
        (Kind.FAILED, "broken"),
        (Kind.SLOW, "slower"),
        (Kind.SLOW, "slow"),
        (Kind.GROWING, "pages"),
        (Kind.GROWING, "statements"),
        (Kind.COSTLY, "export"),
    ]
    assert report.gaps_text(report.gaps(table)).startswith("Failed:\n   1. broken | page: at size 10: status 503\n")


def test_work_on_all_tasks_may_grow_in_proportion_but_no_faster():
    table = table_of(linear=(LINEAR, USUAL, Cost(pages=9_000)), quadratic=(LINEAR, USUAL, Cost(pages=90_000)))
    assert [gap.row for gap in report.gaps(table)] == ["quadratic | page"]


def test_the_table_has_a_column_for_each_size():
    table = table_of(overview=(SIMPLE, USUAL, Cost(problem="status 503")))
    heading, row = report.table_text(table).splitlines()[-2:]
    assert [cell.strip() for cell in heading.split("|")] == ["feature", "interface", "size 1", "size 10"]
    assert row.split(" | ")[2] == "20 + 10 + 0 ms; 7 st; 900 pg; 0.0 s"
    assert row.endswith("FAILED")


def test_the_form_of_a_progress_page_is_submitted_until_the_work_is_done():
    progress = """
        <form action="/sign-out"><input name="other" value="1"></form>
        <form method="post" id="continue" action="/tasks/pause-all?a=1&amp;b=2"><input name="done" value="{}"></form>
    """
    pages, seen = [progress.format(1000), progress.format(2000), "3,000 tasks paused."], []

    def respond(request):
        seen.append((request.url.raw_path, request.content))
        return httpx.Response(200, html=pages.pop(0))

    with httpx.Client(base_url="http://punctual.test", transport=httpx.MockTransport(respond)) as browser:
        assert forms.submit(browser, "/tasks/pause-all", {"note": "x"}).text == "3,000 tasks paused."
    assert seen == [
        (b"/tasks/pause-all", b"note=x"),
        (b"/tasks/pause-all?a=1&b=2", b"done=1000"),
        (b"/tasks/pause-all?a=1&b=2", b"done=2000"),
    ]


def test_each_group_names_a_function():
    for group in features.GROUPS.values():
        assert callable(pkgutil.resolve_name(f"{features.__name__}.{group.function}"))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["interfaces", "--sizes", "0,10"], "is not a list of sizes"),
        (["interfaces", "--groups", "lists,list"], "unknown group list;"),
        (["interfaces", "--only", "("], "is not a regular expression"),
        (["soon", "--sizes", "1"], "add the name interfaces"),
    ],
)
def test_a_wrong_selection_is_rejected(words, message, monkeypatch, capsys):
    monkeypatch.delenv(selection.VARIABLE, raising=False)
    monkeypatch.setattr("sys.argv", ["bench", *words])
    with pytest.raises(SystemExit):
        main()
    assert message in capsys.readouterr().err
