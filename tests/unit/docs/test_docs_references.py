"""Every link, setting, function, file and command that the documentation names exists."""

import ast
import functools
import importlib
import re
import shlex
from pathlib import Path

import click
import pytest
from support.stores import ROOT

from bench.__main__ import BENCHMARKS, GROUPS
from deploy import launcher
from punctual.cli.__main__ import COMMANDS, main

PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("tests/*/README.md"), *(ROOT / "docs").rglob("*.md")])
PACKAGES = ("app", "beat", "deploy", "punctual", "web", "workers")
FOLDERS = (*PACKAGES, ".ci", ".github", "alembic", "docs", "examples", "requirements", "script", "tests")
FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)

PARSERS = {
    "bench": "tests/bench/__main__.py tests/bench/interfaces/selection.py",
    "drill": "tests/drill/__main__.py tests/drill/machines/command.py",
}
"""The files that declare the options of each script."""

EXTERNAL = {
    *("HTTPS_PROXY", "REQUESTS_CA_BUNDLE", "CELERY_BROKER_CONNECTION_MAX_RETRIES", "realm_access.roles"),
    *("CLONE_URL", "db_token", "reports.async", "secrets.env", "channels.env"),
    *("docker-compose.override.yml", "my_tasks.py", "second.py", "jobs.cron", "at-boot.sh", "shop/celery.py"),
    *("app/jobs.py", "app/main.py", "tasks.yaml"),
    *("control.broadcast", "TaskRevokedError", "CONN_HEALTH_CHECKS"),
    *("app.control.enable_events", "app.send_task", "client.get", "client.post", "client.tasks", "requests.get"),
    *("send_report", "sum_orders", "monitor_beat_tasks"),
    *("idle_transaction_timeout", "max_standby_streaming_delay", "manage_etc_hosts", "pg_read_all_stats"),
}
"""Names that belong to the reader's project or to other programs."""


@functools.cache
def files():
    paths = [*ROOT.iterdir(), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))]
    ignored = {"__pycache__", "node_modules", "mermaid.min.js"}
    return [path.relative_to(ROOT) for path in paths if path.is_file() and not ignored & set(path.parts)]


@functools.cache
def sources():
    kept = [path for path in files() if path.suffix not in {".md", ".png", ".gz"} and ROOT / path != Path(__file__)]
    return {path: (ROOT / path).read_text("utf-8", errors="ignore") for path in kept}


@functools.cache
def vocabulary():
    return {word for text in sources().values() for word in re.findall(r"\w+", text)}


@functools.cache
def literals():
    """Return quoted names, because targets and queues such as `punctual.dead` look like Python names."""
    return {name for text in sources().values() for name in re.findall(r'"([\w.-]+)"', text)}


def spans(text):
    return [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", FENCE.sub("", text))]


def snippets(text):
    """Return the inline code and the commands in code blocks."""
    blocks = [code for language, code in FENCE.findall(text) if language in {"sh", "bash"}]
    sessions = "".join(code for language, code in FENCE.findall(text) if language == "console").replace("\\\n", " ")
    typed = re.findall(r"^\$ (.+)", sessions, re.MULTILINE)
    return spans(text) + "".join(blocks).replace("\\\n", " ").splitlines() + typed


def leads_somewhere(link, page):
    file, _, anchor = link.partition("#")
    target = page.parent / file if file else page
    if not (anchor and target.exists()):
        return target.exists()
    headings = re.findall(r"^#+ (.+)$", FENCE.sub("", target.read_text("utf-8")), re.MULTILINE)
    return anchor in {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def unknown_words(text):
    """Find settings, fields, metrics and classes that no source file contains."""
    names = re.findall(r"\b[A-Z]+(?:_[A-Z]+)+\b", " ".join(snippets(text)))
    names += [span for span in spans(text) if re.fullmatch(r"[a-z]+(_[a-z0-9]+)+|([A-Z][a-z]+){2,}", span)]
    return [name for name in names if not {name, re.sub("_(FILE|total)$", "", name)} & vocabulary()]


def unknown_files(text):
    folder = "|".join(map(re.escape, FOLDERS))
    paths = re.findall(rf"(?<![\w./-])(?:{folder})/[\w./@-]*+(?!=)", " ".join(snippets(text)))
    endings = [span for span in spans(text) if re.fullmatch(r"\w[\w./-]*\.(py|sh|sql|toml|ya?ml|md|acl|in)", span)]
    return [path for path in paths if not (ROOT / path).exists()] + [
        ending for ending in endings if ending not in paths and not any(file.match(ending) for file in files())
    ]


@functools.cache
def modules():
    paths = [path for path in files() if path.suffix == ".py" and path.parts[0] in PACKAGES]
    return {".".join(path.with_suffix("").parts).removesuffix(".__init__"): path for path in paths}


def is_defined(name, keywords):
    """Look a name up in the source, because importing a worker's modules would register their tasks."""
    if name in modules():
        return True
    module = max((module for module in modules() if name.startswith(f"{module}.")), key=len)
    return defines(ast.parse(sources()[modules()[module]]).body, name[len(module) + 1 :].split("."), keywords)


def defines(body, parts, keywords):
    first, *rest = parts
    for node in body:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() if node.name == first:
                accepted = {each.arg for each in (*node.args.args, *node.args.kwonlyargs)}
                return bool(node.args.kwarg) or set(keywords) <= accepted
            case ast.ClassDef() if node.name == first:
                return not rest or defines(node.body, rest, keywords)
            case ast.ImportFrom() if node.module in modules():
                if original := {each.asname or each.name: each.name for each in node.names}.get(first):
                    return is_defined(".".join([node.module, original, *rest]), keywords)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)) if name == first:
                return True
            case ast.If() if defines(node.body, parts, keywords):
                return True
    return False


def unknown_functions(text):
    """Find names such as `db.now` or `db.transaction(actor=…)` that their module does not define."""
    for span in spans(text):
        match = re.fullmatch(r"(\w+)((?:\.\w+)+)(?:\(([^()]*)\).*)?", span)
        if not match or span in literals() or any(file.name == span for file in files()):
            continue
        candidates = [module + match[2] for module in modules() if module.rpartition(".")[2] == match[1]]
        if match[1] == "health" or span == "runs.sending":  # a field or a column, not a name in a module
            continue
        if match[1] == "punctual":  # also the prefix of the calls that Celery apps send
            candidates.append(f"workers.apps.remote_api{match[2]}")
        if candidates and not any(is_defined(name, re.findall(r"(\w+)=", match[3] or "")) for name in candidates):
            yield match[1] + match[2]


def unknown_commands(text):
    """Find subcommands, options and benchmarks that their program does not accept."""
    for snippet in snippets(text):
        unquoted = re.sub(r"""'[^']*('|$)|"[^"]*("|$)""", "QUOTED", snippet)
        call = r"(?:script/|(?:^|&& |\| |=\S+ )(?=punctual ))(\w+) ([^|&;>#]*)"
        for program, arguments in re.findall(call, unquoted):
            yield from unknown_arguments(program, [word.strip("[]") for word in shlex.split(arguments)])


def unknown_arguments(program, words):
    if program == "punctual" and words and COMMANDS.get(words[0]) == "server":
        program, *words = words
    if program == "punctual":
        command = main
        while isinstance(command, click.Group) and words and words[0][0].islower():
            name, *words = words
            if (command := command.get_command(None, name)) is None:
                return [name]
        options = [option for each in command.params for option in (*each.opts, *each.secondary_opts)]
    elif program in launcher.MODULES:
        command = importlib.import_module(launcher.MODULES[program]).main
        options = [option for each in command.params for option in (*each.opts, *each.secondary_opts)]
    elif program in PARSERS:
        source = "".join(sources()[Path(name)] for name in PARSERS[program].split())
        options = re.findall(r'add_argument\(\s*"(--[\w-]+)"', source)
    else:
        return []  # the arguments go to pytest, Celery or gunicorn
    words = words[: words.index("--")] if "--" in words else words  # the rest belongs to another program
    unknown = [word for word in words if word.startswith("--") and word.partition("=")[0] not in {*options, "--help"}]
    if program == "bench":
        names = re.sub(r"--\S+( [^-]\S*)?", "", " ".join(words)).split()
        unknown += [name for name in names if name.islower() and name not in {*BENCHMARKS, *GROUPS}]
    return unknown


def unknown_references(text, page):
    links = [link for link in re.findall(r"\]\((?!\w+:)([^)]+)\)", text) if not leads_somewhere(link, page)]
    if page.stem.lower() == "changelog":  # it also lists the removed names
        return set(links)
    return {*links, *unknown_words(text), *unknown_files(text), *unknown_functions(text), *unknown_commands(text)}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documentation_names_only_things_that_exist(page):
    assert sorted(unknown_references(page.read_text("utf-8"), page) - EXTERNAL) == []


@pytest.mark.parametrize(
    ("text", "right", "wrong"),
    [
        ("[a]({})", "docs/reference/api.md", "docs/apis.md"),
        ("[a]({})", "docs/reference/api.md#errors", "docs/reference/api.md#mistakes"),
        ("`{}=console`", "LOG_FORMAT", "LOG_FORMATTING"),
        ("`{}`", "max_attempts", "max_attemptings"),
        ("`{}`", "RetryLater", "RetryMuchLater"),
        ("`{}`", "db.now", "db.forget"),
        ("`{}`", "db.transaction(actor=…)", "db.transaction(by=…)"),
        ("`{}`", "punctual.celery.connect(app)", "punctual.celery.attach(app)"),
        ("`{}`", "base/web.yaml", "base/webs.yaml"),
        ("```sh\n{} -q\n```", "script/test", "script/tests"),
        ("`punctual tasks {}`", "list", "enumerate"),
        ("```sh\nsleep 1 && script/punctual runs list \\\n  {} 1d\n```", "--since", "--newer"),
        ("`punctual restore {}`", "--force", "--keep"),
        ("`script/drill {}`", "--full", "--complete"),
        ("`script/bench --rounds 1 {}`", "burst", "outburst"),
    ],
)
def test_a_wrong_reference_in_the_documentation_is_found(text, right, wrong):
    assert unknown_references(text.format(right), ROOT / "README.md") == set()
    assert unknown_references(text.format(wrong), ROOT / "README.md") == {wrong.partition("(")[0]}


def test_code_links_to_existing_pages_and_headings():
    link = r"(?<![\w/])docs/[\w./-]+\.md(?:#[\w-]+)?"
    found = [(path, each) for path, text in sources().items() for each in re.findall(link, text)]
    assert found
    assert [(path, each) for path, each in found if not leads_somewhere(each, ROOT / "README.md")] == []
