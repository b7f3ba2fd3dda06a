"""The functions, classes, constants and imports of a Python file. Unlike line numbers, names survive most edits."""

import ast
from collections import defaultdict

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def parse(source):
    """Return the statements of each definition by name. A method is a definition apart from its class."""
    try:
        statements = ast.parse(source).body
    except SyntaxError:  # the linters report it
        return {}
    found = defaultdict(list)
    for statement in statements:
        if isinstance(statement, FUNCTIONS):
            found[statement.name].append(statement)
        elif isinstance(statement, ast.ClassDef):
            for part in ast.iter_child_nodes(statement):
                name = f"{statement.name}.{part.name}" if isinstance(part, FUNCTIONS) else statement.name
                found[name].append(part)
        elif isinstance(statement, ast.ImportFrom):
            for alias in statement.names:
                found[alias.asname or alias.name].append(ast.ImportFrom(statement.module, [alias], statement.level))
        else:
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    found[node.id].append(statement)
    return dict(found)


def is_function(statements):
    return isinstance(statements[0], FUNCTIONS)


def functions_by_line(source):
    """Return the name of the function for each line that a call executes, as opposed to an import."""
    names = {}
    for name, statements in parse(source).items():
        for statement in statements:
            if isinstance(statement, FUNCTIONS):
                first = max(statement.body[0].lineno, statement.lineno + 1)
                names |= dict.fromkeys(range(first, statement.end_lineno + 1), name)
    return names


def differing(before, after):
    """Return the names of the definitions that differ between two results of `parse`."""
    names = set()
    for name in before.keys() | after.keys():
        if list(map(ast.dump, before.get(name, []))) != list(map(ast.dump, after.get(name, []))):
            names.add(name)
    return names


def mentions(statements, name):
    """Return whether a definition uses a name, by itself or as an attribute."""
    for statement in statements:
        for node in ast.walk(statement):
            if name in {getattr(node, "id", None), getattr(node, "attr", None)}:
                return True
    return False
