"""Measures a feature through an interface, and adds its row to the table."""

import itertools
import re
import subprocess
import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import httpx

from bench import environment
from bench.interfaces import forms, meter
from bench.interfaces.installation import Installation
from bench.interfaces.rows import BATCH, SIMPLE, Cost, Expectation, Row, Table
from punctual import Client

CELERY_CALLS = 5
"""Calls per row. They are measured on the whole server, whose idle work would hide a single one."""

CELERY_TIMEOUT = 90
COMMAND_TIMEOUT = 900

_numbers = itertools.count(100_000)
"""All have the same length, so that no name is the beginning of another one."""


def unique(prefix: str) -> str:
    return f"{prefix}-{next(_numbers)}"


class Bench:
    """Has a method for each interface. Their further options are those of `measure`."""

    def __init__(self, server: Installation, table: Table, size: int, only: str = "") -> None:
        self.server = server
        self.table = table
        self.size = size
        self.only = only
        self.prefix = ""
        """The beginning of the following features' names."""
        self.api, self.browser = server.api, server.browser

    def rest(self, feature: str, path: str, body: Any = None, method: str = "POST", **options: Any) -> None:
        """Measure a request to the API. Without a body, it is a GET."""

        def request() -> None:
            _require_success(self.api.request("GET" if body is None else method, path, json=body))

        options.setdefault("warms_up", body is None)
        self.measure(feature, "REST", request, **options)

    def page(self, feature: str, path: str, **options: Any) -> None:
        self.measure(feature, "page", lambda: _require_success(self.browser.get(path)), warms_up=True, **options)

    def rest_and_page(self, feature: str, path: str, **options: Any) -> None:
        """Measure a path that both the API and the web UI have."""
        self.rest(feature, path, **options)
        self.page(feature, path, **options)

    def form(self, feature: str, path: str, values: Mapping[str, Any], **options: Any) -> None:
        """Measure a click on a form's button, with all pages that follow it."""
        form = {"csrf_token": self.task_form["csrf_token"], **values}
        self.measure(feature, "page", lambda: _require_success(forms.submit(self.browser, path, form)), **options)

    def client(self, feature: str, action: Callable[[Client], object], **options: Any) -> None:
        self.measure(feature, "client", lambda: action(self.server.client), **options)

    def cli(self, feature: str, *words: object, codes: Collection[int] = (0,), **options: Any) -> None:
        """Measure a `punctual` command. `codes` are its accepted exit codes."""
        self.measure(feature, "CLI", lambda: self.run_command(*words, codes=codes), **options)

    def celery(self, feature: str, call: str, arguments: Callable[[], Mapping[str, Any]]) -> None:
        """Measure a call. It has no limit of CPU time, because its row includes the other work of the server."""

        def send() -> None:
            result = self.server.celery.send_task(f"punctual.{call}", kwargs=arguments(), queue="punctual")
            result.get(timeout=CELERY_TIMEOUT)

        self.measure(feature, "Celery", send, expect=BATCH, warms_up=True, is_whole_server=True, times=CELERY_CALLS)

    def measure(
        self,
        feature: str,
        interface: str,
        action: meter.Action,
        *,
        expect: Expectation = SIMPLE,
        warms_up: bool = False,
        is_needed: bool = False,
        is_whole_server: bool = False,
        times: int = 1,
        check: Callable[[], str] = str,
    ) -> None:
        """Measure an action, if its row is selected.

        With `warms_up`, the action runs once before. With `is_needed`, it runs even if its row is not selected, because
        later rows depend on it. `check` runs afterwards, and returns a problem or an empty text.
        """
        is_selected = self.is_selected(feature, interface)
        if (warms_up and is_selected) or (is_needed and not is_selected):
            with suppress(Exception):  # the next measured row reports the problem
                action()
        if is_selected:
            cost = meter.measure(self.server, action, is_whole_server=is_whole_server, times=times)
            cost = replace(cost, problem=cost.problem or check())
            self.record(feature, interface, cost, expect=expect, is_whole_server=is_whole_server)

    def is_selected(self, feature: str, interface: str) -> bool:
        return bool(re.search(self.only, Row(feature=self.prefix + feature, interface=interface).name))

    def record(
        self, feature: str, interface: str, cost: Cost, *, expect: Expectation = SIMPLE, is_whole_server: bool = False
    ) -> None:
        feature = self.prefix + feature
        row = Row(feature=feature, interface=interface, expectation=expect, is_whole_server=is_whole_server)
        self.table.add(row, self.size, cost)
        print(f"{self.size:>4}  {row.name:<64} {cost} {cost.problem}", file=sys.stderr, flush=True)

    def run_command(self, *words: object, codes: Collection[int] = (0,)) -> None:
        argv, env = self.server.command(*words)
        result = subprocess.run(
            argv,
            cwd=environment.ROOT,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=COMMAND_TIMEOUT,
            check=False,
        )
        if result.returncode not in codes:
            output = result.stdout[-200:].decode(errors="replace")
            raise environment.NotReached(f"exit code {result.returncode}: {output}")

    def file(self, name: str, text: str) -> Path:
        path = self.server.files / name
        path.write_text(text, encoding="utf-8")
        return path

    @cached_property
    def task_form(self) -> dict[str, Any]:
        """The default values of the form for a new task."""
        return forms.values(self.browser.get("/tasks/new").text)


def _require_success(response: httpx.Response) -> None:
    if not response.is_success:
        is_page = "html" in response.headers.get("Content-Type", "")
        raise environment.NotReached(f"status {response.status_code} {'' if is_page else response.text}")
    if response.url.path == "/sign-in":
        raise environment.NotReached("the browser is not signed in")
