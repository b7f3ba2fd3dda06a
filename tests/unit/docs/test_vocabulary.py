"""Pages, help and manual use one word for one thing."""

import ast
import re

import click
import pytest
from support.stores import ROOT

from punctual.cli.__main__ import main
from punctual.text import wording

PAGES = sorted([*(ROOT / "web/ui").rglob("*.html"), *(ROOT / "web/ui").rglob("*.py")])

REPLACED = {
    r"(?i)(?<![.:])(?<!its )(?<!own )(?<!other )\bschedulers?\b": "beat, unless it is that of an app",
    r"""start a Celery task|['"]Celery task['"]""": "target",
    r"(<h1>|%\}|page )Schedule\b|ui\.forecast'\) \}\}\">[^<]*(?i:schedule)|'Schedule', 'ui": "Forecast",
    r"punctual cluster": "punctual system",
}

OLD_TERM = re.compile(r"(?<![\w/.'`-])(?:predecessor|follower)s?(?![\w/`=-]|\.\w)", re.IGNORECASE)
"""The words in a sentence, but not in an identifier, a path or quotes."""

SQL = re.compile(r"\b(?:SELECT|FROM|WHERE)\b")
TEMPLATE_CODE = re.compile(r"\{#.*?#\}|\{% for .*?%\}|(?:id|list)=\"\w+\"", re.DOTALL)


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


def test_one_is_singular():
    assert [wording.count(number, "run") for number in (0, 1, 1200)] == ["0 runs", "1 run", "1,200 runs"]


def test_no_template_puts_a_plural_after_a_number():
    plural = re.compile(r"\| (count|length|int) \}\}(</b>)? (<small>)?(runs|tasks|slots|attempts|workers|beats|days)\b")
    assert [path.name for path in PAGES if plural.search(path.read_text())] == []


def sentences(path):
    """Yield the strings of a module that have several words, except docstrings and SQL."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        is_text = isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings
        if is_text and " " in node.value and not SQL.search(node.value):
            yield node.value


@pytest.mark.parametrize("package", ["app", "beat", "deploy", "web", "workers"])
def test_no_message_says_predecessor_or_follower(package):
    texts = [text for path in (ROOT / package).rglob("*.py") for text in sentences(path)]
    assert texts
    assert [text for text in texts if OLD_TERM.search(text)] == []


def test_no_page_or_guide_says_predecessor_or_follower():
    paths = [*(ROOT / "web/ui/templates").rglob("*.html"), *(ROOT / "docs").rglob("*.md"), ROOT / "README.md"]
    paths.remove(ROOT / "docs/architecture.md")  # its glossary explains the names in the code
    assert [path.name for path in paths if OLD_TERM.search(TEMPLATE_CODE.sub("", path.read_text()))] == []
