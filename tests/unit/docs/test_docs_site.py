"""The site contains every page, and the reader of the tests notices a wrong output."""

import json
import os
import re
import tomllib

import pytest
from manual.markdown import ROOT
from manual.reader import Reader, compare

DOCS = ROOT / "docs"
PAGES = sorted(path.relative_to(DOCS).as_posix() for path in DOCS.rglob("*.md"))
FOR_CONTRIBUTORS = ("architecture.md", "explanation/decisions/")
SHOWN_ID, REAL_ID = "5503ab28-4632-52ae-80da-5aa4961b1e67", "371ef9cd-8bc6-5a6f-a884-c7d0a5a10974"


def test_the_navigation_has_every_page_for_users_once():
    navigation = tomllib.loads((ROOT / "zensical.toml").read_text())["project"]["nav"]
    listed = re.findall(r'"([\w/-]+\.md)"', json.dumps(navigation))
    assert sorted(listed) == [page for page in PAGES if not page.startswith(FOR_CONTRIBUTORS)], (
        "add the page to `nav` in zensical.toml"
    )


def test_the_home_page_links_to_every_page_because_the_web_ui_has_no_navigation_for_them():
    linked = re.findall(r"\]\(([^)#]+)", (DOCS / "index.md").read_text())
    assert [page for page in PAGES if page not in linked and not page.startswith(FOR_CONTRIBUTORS)] == ["index.md"]


@pytest.mark.parametrize("page", PAGES)
def test_a_page_links_to_no_file_outside_the_site(page):
    links = re.findall(r"\]\((?!\w+:)([^)#]+)", (DOCS / page).read_text())
    targets = [os.path.normpath((DOCS / page).parent / link) for link in links]  # `changelog.md` is a symlink
    assert [target for target in targets if not target.startswith(f"{DOCS}/")] == []


@pytest.mark.parametrize("page", PAGES)
def test_each_row_of_a_table_has_as_many_cells_as_its_heading(page):
    for table in re.findall(r"(?:^\|.*\n)+", (DOCS / page).read_text(), re.MULTILINE):
        rows = table.replace(r"\|", "").splitlines()
        assert [row for row in rows if row.count("|") != rows[0].count("|")] == []


@pytest.mark.parametrize(
    ("shown", "printed", "fits"),
    [
        ("state  failed", "state failed", True),
        ("state failed", "state succeeded", False),
        ("state failed", "state failed\nreason error", False),
        ("", "an error", False),
        ("state failed\n…", "id 1\nstate failed\nreason error", True),
        ("a\nb\n…", "b\na", False),
        ("attempt 1", "attempt 2", False),
        ("at 2026-12-26T12:13:19.265Z late 49.9", "at 2090-01-01T00:00:00.000Z late 1200.0", True),
        ("late 49.9", "late -", False),
        ('File "…/tasks.py"', 'File "/srv/tasks.py"', True),
    ],
)
def test_an_output_fits_only_if_it_differs_in_ids_times_and_measurements(shown, printed, fits):
    assert (compare(shown, printed) is not None) == fits


def test_the_reader_types_the_real_id_and_keeps_the_state_of_the_shell(tmp_path):
    page = f"```console\n$ mkdir a && cd a && echo {REAL_ID}\n{SHOWN_ID}\n$ echo {SHOWN_ID} >id\n```\n"
    Reader(tmp_path, dict(os.environ)).follow(page)
    assert (tmp_path / "a/id").read_text() == f"{REAL_ID}\n"


@pytest.mark.parametrize("page", ["```console\n$ echo one\ntwo\n```\n", "```sh\necho unchecked\n```\n"])
def test_the_reader_fails_at_a_wrong_output_or_an_unexplained_block(tmp_path, page):
    with pytest.raises(AssertionError):
        Reader(tmp_path, dict(os.environ)).follow(page)
