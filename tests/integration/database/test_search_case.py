"""Searches ignore case in every script, whatever the locale of the database."""
# ruff: noqa: RUF001 - other scripts

from uuid import uuid4

import pytest
from sqlalchemy import literal, select

from app import clock, db, queries
from app.enums import Trigger
from app.queries.matching import letter_case
from app.runs import transitions
from app.tasks import lifecycle

pytestmark = pytest.mark.usefixtures("database")

SEARCHES = {
    "Übersicht": ["übersicht", "ÜBERSICHT", "üb", "Ü"],
    "ärger": ["ÄRGER"],
    "Отчёт за День": ["отчёт", "ОТЧЁТ ЗА ДЕНЬ"],
    "ΟΔΟΣ": ["οδος", "οδοσ"],
    "Größe": ["GRÖSSE", "GRÖẞE", "größe"],
    "Schlossstraße": ["SCHLOSSSTRASSE", "strasse"],
    "MASSSTAB": ["Maßstab"],
    "İzmir ılık": ["izmir", "İZMİR", "ILIK"],
    "ᲗᲑᲘᲚᲘᲡᲘ": ["თბილისი"],
    "𐐀𐐁𐐂": ["𐐨𐐩𐐪"],
    "É(a|b)*[^x]\\d.%_": ["é(A|B)*[^X]\\D.%_"],
    "日報": ["日報"],
}


def test_tasks_and_runs_are_found_in_any_case_and_no_others(fields):
    with db.transaction() as session:
        tasks = lifecycle.create_many(session, db.now(session), [fields(name=name) for name in SEARCHES])
        slot = clock.now()
        runs = [transitions.NewRun(id=uuid4(), task=task, slot=slot, trigger=Trigger.MANUAL) for task in tasks]
        transitions.record(session, slot, runs)
        for name, searches in SEARCHES.items():
            for text in searches:
                for filters in ({"q": text}, {"search": text}):
                    found = queries.tasks(session, order="name", limit=50, after=None, **filters).items
                    assert [task.name for task in found] == [name], filters
                assert [run.task_name for run in queries.runs(session, q=text, limit=50, after=None).items] == [name]


def test_the_index_narrows_a_search_in_another_case(fields):
    with db.transaction() as session:
        lifecycle.create_many(session, db.now(session), [fields(name=name) for name in SEARCHES])
        assert [queries.candidates(session, search=text).number for text in ("отЧЁТ", "GRÖSSE", "izmir")] == [1, 1, 1]


def test_every_letter_finds_its_other_case():
    letters = [chr(number) for number in range(0x80, 0x20000)]
    pairs = [(letter, other) for letter in letters for other in (letter.lower(), letter.upper())]
    pairs = [(letter, other) for letter, other in pairs if len(other) == 1 and other != letter and not other.isascii()]
    missed = {letter for letter, other in pairs if other not in letter_case.forms(letter)}
    assert missed == set()
    with db.transaction() as session:
        assert not session.scalar(select(letter_case.contains(literal("Ubersicht"), ["übersicht"])))
