"""One module writes the position of a task."""

import ast

from support.stores import ROOT

from app.dispatch import positions


def written_names(source):
    """Yield the attributes that a module assigns, and the columns in its calls of `values`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ctx=ast.Store()):
                yield node.attr
            case ast.Call(func=ast.Attribute(attr="values")):
                yield from (keyword.arg for keyword in node.keywords)


def test_no_other_module_assigns_a_column_of_the_position():
    writers = set()
    for package in ("app", "beat", "web", "workers"):
        for path in (ROOT / package).rglob("*.py"):
            source = path.read_text("utf-8")
            if any(name in source for name in positions.START) and positions.START.keys() & written_names(source):
                writers.add(path.relative_to(ROOT).as_posix())

    assert writers == {"app/dispatch/positions.py"}
