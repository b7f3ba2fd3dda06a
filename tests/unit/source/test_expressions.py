"""Every regular expression of the product takes linear time for any text that a client may send."""

import ast
import importlib
import re
import string
import time
from collections import deque

import pytest
from support.stores import ROOT

from app.schedules.recurrence import cron
from punctual.text import command_passwords

PACKAGES = ("app", "beat", "punctual", "web", "workers")
APPLIED = {"search", "match", "fullmatch", "sub", "split", "findall", "finditer"}

PASSWORD_OPTIONS = command_passwords._PASSWORDS | command_passwords._LOGINS

LOCAL = {
    "form": "|".join(f"(?:{form})" for form, _ in cron._UNSUPPORTED),
    "name": "a",
    "names": "SUN|MON",
    "option": "(?:{})".format("|".join(PASSWORD_OPTIONS.values()).replace("?P<value>", "")),
    "keyword": "key",
    "value": "a",
    "start": {"delimiter": "EOF"},
    "pattern": "a",  # `fields.Text` compiles the expressions of its callers, which are checked at their definition
    "sign": "[+-]?",
}
"""Values of the local variables from which some expressions are made."""

EXEMPT_MODULES = {"web/ui/filters.py", "app/secret_search/escapes.py"}
"""Modules whose regular expressions only search files of the product, or consist of plain text."""

SMALL, LARGE, HUGE = 3 * 1024, 12 * 1024, 48 * 1024
FAST = 0.02
"""Seconds of CPU time. A linear expression takes far less for LARGE characters, a quadratic one far more."""

CLEARLY_SLOW = 0.3
"""Seconds of CPU time that prove a slow expression without a measurement of HUGE, even on a busy machine."""

FACTOR = 8
"""LARGE is 4 times SMALL: a linear expression takes 4 times as long, a quadratic one 16 times."""

ROUNDS = 3


def read_module(path):
    """Return the calls within a module, and the names to which values are assigned."""
    calls, names = [], {}
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Call):
            calls.append(node)
        elif isinstance(node, ast.Assign):
            names[node.value] = getattr(node.targets[0], "id", None)
    return calls, names


def methods_by_name(calls):
    """Return the methods of `re.Pattern` that are called on each constant, by the name of the constant."""
    methods = {}
    for call in calls:
        if isinstance(call.func, ast.Attribute) and call.func.attr in APPLIED:
            applied = call.func.value
            methods.setdefault(getattr(applied, "id", getattr(applied, "attr", None)), set()).add(call.func.attr)
    return methods


def called_method(call):
    """Return the object and the method of a call such as `re.compile(…)`."""
    owner = getattr(call.func, "value", None)
    return getattr(owner, "id", None), getattr(call.func, "attr", None)


def expressions():
    """Yield each regular expression of the product with the methods that apply it, its flags and its module."""
    modules = {path: read_module(path) for name in PACKAGES for path in sorted((ROOT / name).rglob("*.py"))}
    applied = methods_by_name(call for calls, _ in modules.values() for call in calls)
    for path, (calls, names) in modules.items():
        for call in calls:
            owner, method = called_method(call)
            if (owner, method) == ("re", "compile"):
                yield call.args[0], applied.get(names.get(call), {"search"}), flags(call), path
            elif owner == "re" and method in APPLIED:
                yield call.args[0], {method}, flags(call), path
            elif (owner, method) != ("self", "make_error"):
                yield from ((word.value, {"fullmatch"}, 0, path) for word in call.keywords if word.arg == "pattern")


def flags(call):
    """Return the flags that a call of `re` passes."""
    names = [node.attr for argument in call.args[1:] for node in ast.walk(argument) if isinstance(node, ast.Attribute)]
    value = 0
    for name in names:
        value |= getattr(re, name, 0) if name.isupper() else 0
    return value


def text_of(expression, path):
    """Return the expression as a string."""
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"))
    pattern = eval(ast.unparse(expression), vars(module), LOCAL)
    return pattern.decode() if isinstance(pattern, bytes) else pattern


def attack_texts(pattern):
    """Yield parts of texts that repeat a string which an expression may match, and end with an unexpected one."""
    words = re.findall(r"[A-Za-z]{2,}|://", pattern)
    parts = [*string.punctuation, " ", "\n", "0", "a", "A", "é", "a=", "=a", "?a", "&a=", "a ", "a.", "://a", *words]
    for start in ("", "a=a", "://", "* "):
        for part in [*parts, *(f"{word} " for word in words)]:
            for end in ("", "\0a"):
                yield start, part, end


def cpu_seconds(apply, text):
    started_at = time.thread_time()
    apply(text)
    return time.thread_time() - started_at


def is_superlinear(apply, small, large, huge):
    """Return whether the time grows faster than the text in each round."""
    for _ in range(ROUNDS):
        long = cpu_seconds(apply, large)
        if long <= FAST:
            return False
        short = cpu_seconds(apply, small)
        if long <= FACTOR * short:
            return False
        # A machine can lose half its speed between two calls. The huge text leaves a margin of four.
        if long < CLEARLY_SLOW and cpu_seconds(apply, huge) <= FACTOR**2 * short:
            return False
    return True


def slow_texts(pattern, method, flags=0):
    """Yield the texts for which an expression takes more than linear time."""
    compiled = re.compile(pattern, flags)
    special = {
        "sub": lambda text: compiled.sub("", text),
        # Keeping thousands of matches would measure the machine's page faults.
        "finditer": lambda text: deque(compiled.finditer(text), maxlen=0),
    }
    apply = special.get(method, getattr(compiled, method))
    for start, part, end in attack_texts(pattern):
        texts = [start + part * (size // len(part)) + end for size in (SMALL, LARGE, HUGE)]
        if is_superlinear(apply, *texts):
            yield start + part + end


EXPRESSIONS = {
    (text_of(expression, path), method, arguments): f"{path.relative_to(ROOT)}:{expression.lineno}-{method}"
    for expression, methods, arguments, path in expressions()
    if str(path.relative_to(ROOT)) not in EXEMPT_MODULES
    for method in sorted(methods)
}


@pytest.mark.slow
@pytest.mark.parametrize("expression", EXPRESSIONS, ids=EXPRESSIONS.get)
def test_an_expression_takes_linear_time(expression):
    assert not next(slow_texts(*expression), None)


@pytest.mark.slow
def test_a_quadratic_expression_is_found():
    assert next(slow_texts(r"\s+$", "search"))


@pytest.mark.parametrize(("power", "slowdown"), [(1, 3), (2, 1)], ids=["linear", "quadratic"])
def test_a_machine_that_slows_down_is_not_taken_for_a_slow_expression(monkeypatch, power, slowdown):
    durations = []

    def apply(text):
        seconds = 2 * FAST * (len(text) / LARGE) ** power
        durations.append(seconds if len(text) == SMALL else seconds * slowdown)

    monkeypatch.setattr(time, "thread_time", lambda: sum(durations))
    assert is_superlinear(apply, "a" * SMALL, "a" * LARGE, "a" * HUGE) == (power == 2)
