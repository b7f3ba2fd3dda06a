"""Today's interface in the formats of a release's files, and these formats as sets of names that can be compared."""

import importlib
import inspect
import subprocess
import sys
import time

import click
from prometheus_client import REGISTRY
from prometheus_client.parser import text_string_to_metric_families

from app.telemetry import metrics
from punctual.cli.__main__ import main

PUBLIC_MODULES = ("punctual", "punctual.celery", "punctual.errors", "punctual.testing", "punctual.types")

LAZY_NAMES = {"punctual.celery": ["Scheduler"]}
"""Public names that a module imports on demand."""

CONSTRUCTORS = ("__init__", "__new__")


def command_lines(command=main, path="punctual"):
    words = []
    for parameter in command.params:
        choices = "|".join(getattr(parameter.type, "choices", ()))
        if isinstance(parameter, click.Option):
            words += [f"{flag}={choices}" if choices else flag for flag in (*parameter.opts, *parameter.secondary_opts)]
    yield " ".join([f"{path}:", *words])
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from command_lines(command.get_command(context, name), f"{path} {name}")


def flags(lines):
    """Return each command, each of its flags, and each choice of a flag."""
    names = set()
    for command, _, words in (line.partition(":") for line in lines):
        names.add(command)
        for flag, _, choices in (word.partition("=") for word in words.split() if word.startswith("-")):
            names |= {f"{command} {flag} {choice}".strip() for choice in ("", *choices.split("|"))}
    return names


def metric_lines(system):
    """Return the metrics of running processes, and the counters and histograms that have no value yet."""
    declared = {each._name: each._labelnames for each in vars(metrics).values() if hasattr(each, "_labelnames")}
    families = [family for name in system.ports for family in text_string_to_metric_families(system.metrics(name))]
    labels = {}
    for family in [*families, *(family for family in REGISTRY.collect() if family.name in declared)]:
        name = f"{family.name}{'_total' * (family.type == 'counter')} {family.type}"
        labels.setdefault(name, set()).update(declared.get(family.name, ()), *(each.labels for each in family.samples))
    return [" ".join([name, *sorted(labels[name] - {"le"})]) for name in sorted(labels)]


def metric_names(lines):
    """Return each metric with its type, and with each of its labels."""
    return {f"{name} {word.partition('=')[0]}" for name, *words in map(str.split, lines) for word in words}


def missing_metrics(system, released):
    """Return the released metrics that do not appear. Some gauges have labels only after a chore has run."""
    store_forecast = [sys.executable, "-c", "from app import forecast; forecast.store()"]
    subprocess.run(store_forecast, env=system.env, check=True)  # a beat does this only once per minute
    missing, end = metric_names(released), time.monotonic() + 120
    while (missing := missing - metric_names(metric_lines(system))) and time.monotonic() < end:
        time.sleep(0.5)
    return missing


def import_lines():
    """Yield the public names of the client package, each with its parameters."""
    for module in map(importlib.import_module, PUBLIC_MODULES):
        own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in [*getattr(module, "__all__", own), *LAZY_NAMES.get(module.__name__, ())]:
            value = getattr(module, name)
            for path, member in [(name, value), *((f"{name}.{inner}", method) for inner, method in _methods(value))]:
                if not any(part.startswith("_") and part not in CONSTRUCTORS for part in path.split(".")):
                    yield " ".join([f"{module.__name__}:{path}", *parameters(member)])


def _methods(value):
    """Return the methods of a class by name, except those that it inherits from Celery."""
    methods = inspect.getmembers(value, inspect.isfunction) if inspect.isclass(value) else ()
    return [(name, method) for name, method in methods if not method.__module__.startswith("celery.")]


def parameters(value):
    found = inspect.signature(value).parameters.values() if inspect.isfunction(value) else ()
    return [each.name for each in found if each.kind in {each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY}]


def rest_names(document):
    """Return each route of an OpenAPI document with its parameters, and the fields of its requests and responses."""
    names = set()
    for path, methods in document["paths"].items():
        for method in methods.keys() - {"parameters"}:
            route, operation = f"{method.upper()} {path}", methods[method]
            names |= {route, *(f"{route} {each['in']} {each['name']}" for each in operation.get("parameters", ()))}
            for status, body in {"body": operation.get("requestBody", {}), **operation["responses"]}.items():
                names.update(_fields(document, body, f"{route} {status} "))
    return names


def _fields(document, node, path):
    if "$ref" in node:
        *_, kind, name = node["$ref"].split("/")
        node = document["components"][kind][name]
    yield from (f"{path}={value}" for value in node.get("enum", ()))
    for name, inner in node.get("properties", {}).items():
        if inner.get("readOnly") and " body " in path:
            continue
        yield f"{path}.{name}"
        yield from _fields(document, inner, f"{path}.{name}")
    parts = [node.get(key) for key in ("schema", "items", "additionalProperties")] + [*node.get("content", {}).values()]
    for inner in [*parts, *node.get("allOf", ()), *node.get("anyOf", ()), *node.get("oneOf", ())]:
        if isinstance(inner, dict):
            yield from _fields(document, inner, path)
