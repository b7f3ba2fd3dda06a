"""Runs groups of tests at the same time with pytest-xdist (`-n auto`), because tests that start processes mostly wait.

Each group has one process with its own PostgreSQL, Redis and virtual host, because tests empty them. The groups are
fixed, so that tests always run in the same order and a failure can be repeated: `script/test -m GROUP`.
"""

import gc
import os
import re
from contextlib import ExitStack
from unittest.mock import patch

import pytest
from support.stores import GIVEN, ROOT

from deploy import embedded_stores, supervisor

GROUPS = {
    "shared_stack": "uses the running stack that acceptance tests share",
    "clients": "drives a browser, a fuzzer or another app",
    "servers": "starts or installs further servers",
    "interfaces": "the tests of the API, the pages and the command line in tests/integration",
    "acceptance": "the other tests in tests/acceptance",
    "faults": "the other tests in tests/faults",
    "integration": "the other tests in tests/integration",
    "unit": "the other tests in tests/unit",
}
"""A test belongs to the first group whose marker it has, otherwise to that of its folder."""

INTERFACES = re.compile(r"integration/(api|cli|pages)/")


def pytest_configure(config):
    for name, description in GROUPS.items():
        config.addinivalue_line("markers", f"{name}: {description}")
    if hasattr(config, "workerinput"):
        # Linux may share the processors equally among sessions, and each server has one. In a common session, the tests
        # would wait for their idle servers.
        os.setsid()


@pytest.hookimpl(wrapper=True)  # before `-m` and pytest-xdist read the markers
def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.is_relative_to(ROOT / "tests"):
            path = item.path.relative_to(ROOT / "tests")
            folder = "interfaces" if INTERFACES.match(path.as_posix()) else path.parts[0]
            group = next((name for name in GROUPS if item.get_closest_marker(name)), folder)
            item.add_marker(group)
            item.add_marker(pytest.mark.xdist_group(group))
    return (yield)


def pytest_collection_finish():
    gc.freeze()  # each process collects all tests, and scanning them would pause it again and again


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers():
    return len(GROUPS)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config, specs):
    """Start the servers of each process. This process owns them, so that they also stop if a test kills its own."""
    brokers = os.environ.get("TEST_BROKERS", "").split()
    if 0 < len(brokers) < len(specs):
        raise pytest.UsageError(f"TEST_BROKERS has {len(brokers)} virtual hosts. Name {len(specs)}, one per process.")
    supervisor.interrupt_on_signal()
    servers = ExitStack()
    config.add_cleanup(servers.close)
    with patch.dict(os.environ, dict.fromkeys(GIVEN, "")):
        for spec in specs:
            data = servers.enter_context(embedded_stores.temporary_folder())
            urls = servers.enter_context(embedded_stores.stores(data, scratch=True))
            broker = {"BROKER_URL": brokers.pop()} if brokers else {}
            spec.env = urls | broker | {supervisor.DATA_VARIABLE: str(data)}
