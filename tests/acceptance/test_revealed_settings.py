"""Code that reveals Punctual's own secrets shows none of them in output, results, errors or the worker's log."""

import os

import pytest
from support import receivers
from support.stores import ROOT, poll

NOW = {"type": "now"}
KEY = "Kx7mQ2vT9-pLw4hY3cF_Zr8dN6sBq1Ue5aJ0"
HALVES = KEY[:12], KEY[12:]
WITHIN = 60

SOURCE = """
import logging, os, time

import punctual
from celery import shared_task

KEY = os.environ["PUNCTUAL_KEY"]
print("imported", KEY)


def reveal():
    print("split", KEY[:12], end="", flush=True)
    time.sleep(2)
    print(KEY[12:])
    logging.getLogger("own").error("logged %s", KEY)
    punctual.progress(0.5, "x" * 188 + KEY)
    raise ValueError(KEY)


shared_task(name="own.plain")(reveal)


@shared_task(name="own.threaded", threaded=True)
def threaded():
    reveal()


@shared_task(name="own.coroutine")
async def coroutine():
    reveal()


@shared_task(name="own.call")
def call():
    threaded.delay()
    return KEY


@shared_task(name="own.working")
def working(path):
    print("working...", end="", flush=True)
    while not os.path.exists(path):
        time.sleep(0.1)
"""


@pytest.fixture(scope="module", autouse=True)
def _worker(stack, tmp_path_factory):
    folder = tmp_path_factory.mktemp("own")
    (folder / "own.py").write_text(SOURCE)
    path = os.pathsep.join([str(folder), str(ROOT)])
    stack.start_worker(PUNCTUAL_TASK_MODULES="own", PYTHONPATH=path, PUNCTUAL_KEY=KEY, PUNCTUAL_SHELL="on")
    poll(lambda: "own.call" in stack.api.get("/targets").text, within=WITHIN, every=0.1)


def ended(stack, task):
    [run] = stack.ended(task, within=WITHIN)
    return stack.api.get(f"/runs/{run['id']}").json()


def test_a_function_reveals_no_key_in_any_executor(stack):
    for task in [stack.create(target=f"own.{name}", schedule=NOW) for name in ("plain", "threaded", "coroutine")]:
        run = ended(stack, task)
        assert run["output"] == "split ***\nlogged ***\n"
        assert run["error"]["message"] == "***"
        assert [half for half in HALVES if half in str(run)] == []


def test_neither_a_result_nor_the_log_of_a_celery_call_reveals_the_key(stack):
    def logs():
        return "".join(stack.tail(name, number, lines=10**6) for name, number in stack.nodes if name == "worker")

    assert ended(stack, stack.create(target="own.call", schedule=NOW))["result"] == "***"
    poll(lambda: "raised unexpected" in logs(), within=WITHIN, every=0.2)
    assert "split ***" in logs()
    assert "imported ***" in logs()
    assert [half for half in HALVES if half in logs()] == []


def test_a_command_reveals_no_key_although_it_prints_it_in_halves(stack):
    argv = ["sh", "-c", 'printf %s "$1"; sleep 2; echo "$2"; exit $0']
    good, bad = (stack.create(target="shell.run", args=[[*argv, code, *HALVES]], schedule=NOW) for code in "01")
    run = ended(stack, good)
    assert (run["output"], run["result"]["stdout"]) == ("***\n", "***\n")
    assert ended(stack, bad)["error"]["message"] == "*** (sh ended with code 1)"


def test_a_response_and_the_message_that_quotes_it_reveal_no_key(stack):
    with receivers.echo() as server:
        kwargs = {"url": server.url, "headers": {"X": KEY}}
        good = ended(stack, stack.create(target="http.request", kwargs=kwargs, schedule=NOW))
        bad = ended(stack, stack.create(target="http.request", kwargs=kwargs | {"expect": [204]}, schedule=NOW))
    assert "X: ***\n" in good["result"]["body"]
    assert "***" in bad["error"]["message"]
    assert HALVES[0] not in bad["error"]["message"]


def test_an_unfinished_line_appears_while_the_run_executes(stack, tmp_path):
    task = stack.create(target="own.working", args=[str(tmp_path / "end")], schedule=NOW)

    def outputs():
        runs = stack.api.get(f"/tasks/{task['id']}/runs").json()["items"]
        return [stack.api.get(f"/runs/{run['id']}/output").text for run in runs]

    poll(lambda: outputs() == ["working..."], within=WITHIN, every=0.2)
    (tmp_path / "end").touch()
    assert ended(stack, task)["state"] == "succeeded"
