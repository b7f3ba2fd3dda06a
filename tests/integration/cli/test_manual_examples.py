"""The tasks in the manual cause no warning, unless their page shows it."""

import ast
import json
import re
import shlex
import textwrap
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest
import yaml
from sqlalchemy import text
from support.obstacles import target
from support.system.worker import TARGETS

from app import db
from app.enums import NodeKind
from app.monitoring import nodes
from app.settings import hints
from workers.node import announcements
from workers.targets import upstream

pytestmark = pytest.mark.thorough

ROOT = Path(__file__).parents[3]
SETTINGS = {
    "PUNCTUAL_CHANNEL_OPS": "json://127.0.0.1:1/",
    "PUNCTUAL_SECRETS": "BILLING@api.example.com",
    "PUNCTUAL_SECRET_BILLING": "value-of-the-secret",
    "PUNCTUAL_EXTERNAL_TARGETS": "billing.*@billing",
    "PUNCTUAL_MAIL_FROM": "punctual@example.com",
    "PUNCTUAL_SMTP_URL": "smtp://127.0.0.1:1",  # no task runs, so nothing is sent
}
WAIT = target("upstream.wait", upstream.wait, only_waits=True)
UPSTREAM = {"target": "debug.echo", "schedule": {"type": "manual"}}


def commands(block):
    """Yield the words of each `tasks create`, except of those that demonstrate an error or a question."""
    block = block.replace("\\\n", " ")
    for call in re.finditer(r"""punctual (tasks create (?:'[^']*'|"[^"]*"|[^\n;|])+)""", block):
        if not re.match(r"\n(punctual: |.* can mean:)", block[call.end() :]):
            yield shlex.split(call[1], comments=True)


def definitions(language, block):
    """Yield the complete tasks in YAML, and those in JSON within any language."""
    values = []
    if language == "yaml" and "target:" in block:
        content = yaml.safe_load(block.replace("***", "unmasked"))
        values = content if isinstance(content, list) else [content]
    for brace in re.finditer(r"\{", block):
        with suppress(ValueError):
            values.append(json.JSONDecoder().raw_decode(block, brace.start())[0])
    for value in values:
        if {"target", "schedule"} <= value.keys() and "id" not in value:
            yield value


def examples():
    for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        for language, block in re.findall(r"```(\w+)[^\n]*\n(.*?)```", page.read_text("utf-8"), re.DOTALL):
            for example in (*commands(block), *definitions(language, block)):
                yield page, block, example


def named(field, example):
    """Return the values of an option or a field."""
    return re.findall(rf'"(?:--)?(?:{field})"[:,] "([^"]+)"', json.dumps(example, default=str))


def anything(*args, **kwargs): ...
def command(argv, env=None, cwd=None, call=None, *, expect=None, skip_on=None): ...


def function_of(page, name):
    """Return a function with the signature that a page gives a target, or one that accepts anything."""
    for block in re.findall(r"```python\n(.*?)```", page.read_text("utf-8"), re.DOTALL):
        for node in ast.parse(block).body if f'name="{name}"' in block else ():
            decorators = "".join(map(ast.unparse, getattr(node, "decorator_list", ())))
            if f"name='{name}'" in decorators and "bind=True" not in decorators:
                namespace = {"__name__": "manual"}
                exec(f"from __future__ import annotations\ndef function({ast.unparse(node.args)}): ...", namespace)
                return namespace["function"]
    return anything


def prepare(client, page, example):
    """Provide everything that an example refers to."""
    with db.transaction() as session:
        session.execute(text("UPDATE tasks SET state = 'deleted'"))
    known = {each.name: each for each in (*TARGETS, target("shell.run", command), WAIT)}
    own = [target(name, function_of(page, name)) for name in named("target", example) if name not in known]
    offer = announcements.announce_targets([*known.values(), *own])
    details = {"queues": ["default", "web2", "web3"], "processes": 2, "offer": offer}
    nodes.announce(None, NodeKind.WORKER, "celery@manual", timedelta(minutes=5), details)
    for name in named("calendar", example):
        client.put(f"/api/v1/calendars/{name}", json={})
    for name in named("limit", example):
        client.put(f"/api/v1/limits/{name}", json={"concurrency": 1})
    awaited = example.get("kwargs", {}).get("tasks", []) if isinstance(example, dict) else []
    for name in named("--after|--wait-for|task", example) + awaited:
        client.post("/api/v1/tasks", json=UPSTREAM | {"name": name})


def test_the_examples_of_the_manual_cause_no_warning(punctual, client, configure, tmp_path, monkeypatch):
    configure(**SETTINGS)
    monkeypatch.setenv(hints.INVOCATION_VARIABLE, "{}")  # the manual shows the remedies of `punctual server`
    unexpected = []
    found = list(examples())
    assert len(found) > 50
    assert function_of(ROOT / "docs/guides/targets.md", "export").__annotations__ == {"pages": "int"}
    for page, block, example in found:
        prepare(client, page, example)
        words = example
        if isinstance(example, dict):
            (tmp_path / "task.yaml").write_text(yaml.safe_dump([{"name": "example"} | example]))
            words = ["apply", str(tmp_path / "task.yaml"), "--owner", "manual"]
        try:
            printed = punctual(*words).stderr
        except AssertionError as exc:
            printed = f"warning: {exc}"
        warnings = [line for line in printed.splitlines() if "warning" in line and line not in block]
        unexpected += [f"{page.name}: {example}: {line}" for line in warnings]
    assert not unexpected, "\n".join(unexpected)


def test_the_help_of_create_ends_with_three_examples_that_work(punctual, client):
    shown = punctual("tasks", "create", "--help").stdout.partition("\nExamples:\n")[2]
    assert max(map(len, shown.splitlines())) <= 80
    reference = ROOT / "docs/reference/commands.md"
    assert f"```sh\n{textwrap.dedent(shown)}```" in reference.read_text("utf-8")
    targets = []
    for words in commands(shown):
        prepare(client, reference, words)
        result = punctual(words[0], words[1], "--json", *words[2:])
        assert result.stderr == ""
        targets.append(json.loads(result.stdout)["target"])
    assert targets == ["jobs.send_report", "shell.run", "http.request"]
