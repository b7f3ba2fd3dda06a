"""The page with the methods of the Python client, and the functions and exceptions for targets."""

import inspect

import punctual
from manual import markdown
from punctual import errors

INTRODUCTION = """
# Python API reference

This page lists the methods and errors of the Python client, and the helpers for writing your own targets.
[Python client](../guides/python.md) shows how to use them.

```python
import punctual

with punctual.Client() as client:
    client.put_task("tea", {"target": "debug.echo", "schedule": {"type": "interval", "every": 300}})
```

`Client(url=None, key=None, *, timeout=None)` reads `PUNCTUAL_URL` and `PUNCTUAL_KEY` or `PUNCTUAL_KEY_FILE`, unless you
pass the values. [`timeout`](../guides/python.md#set-a-timeout) limits the seconds of each call.
`AsyncClient` has the same methods for asyncio, except `lines` and `send`. [Tasks](tasks.md) and [runs](runs.md) are
dictionaries. If a method refers to an existing task, `task` is its name or its ID.
"""

ERRORS = (errors.PunctualError, errors.Unreachable, errors.Misconfigured, errors.Rejected, errors.BlankValue)


def page():
    own_first = {**vars(punctual.Client), **dict(inspect.getmembers(punctual.Client))}
    methods = [member for name, member in own_first.items() if inspect.isfunction(member) and not name.startswith("_")]
    helpers = [getattr(punctual, name) for name in punctual.__all__ if not name.endswith("Client")]
    error_rows = [[f"`{error.__name__}`", " ".join(_documentation(error).split())] for error in ERRORS]
    return markdown.page(
        "the docstrings in punctual/",
        INTRODUCTION,
        "## Client methods",
        *(_section(method, "client") for method in methods),
        "## Client errors",
        "Import these exceptions from `punctual.errors`.",
        markdown.table(["error", "meaning"], error_rows),
        "## Helpers for targets",
        *(_section(helper, "punctual") for helper in helpers),
    )


def _documentation(member):
    markdown.described(member.__doc__, member.__qualname__, "Give it a docstring")
    return inspect.cleandoc(member.__doc__)


def _section(member, owner):
    call = f"{owner}.{member.__name__}{_call(member)}"
    return f"### `{member.__name__}`\n\n```python\n{call}\n```\n\n{_documentation(member)}"


def _call(member):
    """Return the parameters without their annotations, whose text differs between versions of Python."""
    if inspect.isclass(member) and not inspect.isfunction(member.__init__):
        return "(message)"  # an exception with the arguments of Exception
    parameters = inspect.signature(member).parameters.values()
    plain = [parameter.replace(annotation=parameter.empty) for parameter in parameters if parameter.name != "self"]
    return str(inspect.Signature(plain)).replace("'", '"')
