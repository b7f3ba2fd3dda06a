"""Pages, help and manual use one word for one thing."""

import re
from pathlib import Path

import click
import pytest

from app.monitoring import causes
from punctual.cli.__main__ import main
from punctual.text import wording

ROOT = Path(__file__).parents[2]
PAGES = sorted([*(ROOT / "web/ui").rglob("*.html"), *(ROOT / "web/ui").rglob("*.py")])

REPLACED = {
    r"(?i)(?<![.:])(?<!its )(?<!own )(?<!other )\bschedulers?\b": "beat, unless it is that of an app",
    r"""start a Celery task|['"]Celery task['"]""": "target",
    r"(<h1>|%\}|page )Schedule\b|ui\.forecast'\) \}\}\">[^<]*(?i:schedule)|'Schedule', 'ui": "Forecast",
    r"punctual cluster": "punctual system",
}


def replaced_words(text):
    return {match[0]: word for pattern, word in REPLACED.items() for match in re.finditer(pattern, text)}


def help_texts(command):
    yield command.help or ""
    yield from (getattr(param, "help", None) or "" for param in command.params)
    for name in command.list_commands(None) if isinstance(command, click.Group) else ():
        yield from help_texts(command.get_command(None, name))


def test_the_pages_use_the_words_of_the_manual():
    assert {path.name: found for path in PAGES if (found := replaced_words(path.read_text()))} == {}


def test_the_help_uses_the_words_of_the_manual():
    overview = main.get_help(click.Context(main))
    assert replaced_words("\n".join([overview, *help_texts(main)])) == {}


def test_the_help_uses_the_terms_of_the_field():
    text = "\n".join([main.get_help(click.Context(main)), *help_texts(main)])
    assert re.findall(r"(?i)\b(?:by hand|at once|slots?|followers?|predecessors?|obstacles?|pages)\b", text) == []


@pytest.mark.parametrize("name", ["guides/pages", "guides/operating/scaling", "guides/cli", "guides/troubleshooting"])
def test_the_guides_use_the_same_words(name):
    assert replaced_words((ROOT / f"docs/{name}.md").read_text()) == {}


def test_stored_causes_are_shown_in_these_words():
    stored = [causes.MISSED_CAUSE, causes.late_run_cause("fired", "default", {}), "Queue default has no worker"]
    assert [*map(wording.cause, stored)] == ["No beat was running", "Beats were late", "Queue default has no worker"]


def test_one_is_singular():
    assert [wording.count(number, "run") for number in (0, 1, 1200)] == ["0 runs", "1 run", "1,200 runs"]


def test_no_template_puts_a_plural_after_a_number():
    plural = re.compile(r"\| (count|length|int) \}\}(</b>)? (<small>)?(runs|tasks|slots|attempts|workers|beats|days)\b")
    assert [path.name for path in PAGES if plural.search(path.read_text())] == []
