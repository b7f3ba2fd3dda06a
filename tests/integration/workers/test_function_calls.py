"""`call` of `shell.run` with a real, empty Python. `acceptance/test_executors.py` has the behaviours of all targets."""

import asyncio
import dataclasses
import json
import math
import os
import shutil
import sys
import tempfile
import textwrap
from datetime import datetime
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from celery.exceptions import SoftTimeLimitExceeded
from support import pythons
from support.stores import fetched

import punctual
from app import errors
from app.enums import Reason
from app.messages import RunReference
from app.runs.output import split_by_mark
from drill import programs
from punctual.own_python import MARKS
from workers.attempt import outcomes, output
from workers.targets import function_calls, shell

RUN = punctual.CurrentRun(
    id="1", task_id="2", task_name="nightly", scheduled_for=datetime(2090, 1, 2, 3, tzinfo=ZoneInfo("Europe/Berlin"))
)

HEAD = "import asyncio, logging, os, pathlib, signal, sys, threading, time\nimport punctual\n"


class Project:
    """A folder with a package named `app`, like one of the worker's."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "app").mkdir(parents=True)
        (folder / "app/__init__.py").touch()

    def start(self, code, function="app.jobs:job", argv=None, env=None, **call):
        (self.folder / "app/jobs.py").write_text(HEAD + textwrap.dedent(code))
        env = {"PYTHONDONTWRITEBYTECODE": "1", **(env or {})}
        return shell.run.run(argv or [pythons.empty()], env, str(self.folder), {"function": function, **call})

    def call(self, code, run=RUN, **options):
        """Return the outcome that a worker would record."""
        try:
            with punctual.running(run):
                return outcomes.success(self.start(code, **options))
        except Exception as exc:  # noqa: BLE001 - as in a worker
            return outcomes.failed(exc)

    def result(self, code, **options):
        outcome = self.call(code, **options)
        assert outcome.error is None
        return json.loads(outcome.result or "null")

    def interrupt(self, code, **options):
        """Return the error of a timeout that comes once the function has created the file `ready`."""

        async def cancel():
            task = asyncio.ensure_future(self.start(code, **options))
            while not (self.folder / "ready").exists():
                assert not task.done(), task.exception()
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.3)  # so that it has reached the next line
            task.cancel()
            [timeout.__cause__] = await asyncio.gather(task, return_exceptions=True)

        timeout = SoftTimeLimitExceeded()
        asyncio.run(cancel())
        return outcomes.failed(timeout).error


@pytest.fixture
def project(tmp_path, monkeypatch, request):
    (tmp_path / "tmp").mkdir()
    pythons.empty()
    if age := getattr(request.node, "callspec", None) and request.node.callspec.params.get("age"):
        pythons.empty(age)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    yield Project(tmp_path / "shop")
    assert list((tmp_path / "tmp").iterdir()) == []


def test_a_function_gets_its_arguments_with_placeholders_and_returns_a_result(project):
    code = "def job(*args, **kwargs): return [args, kwargs, pathlib.Path('a')]"
    call = {"args": [1, "{{task}}"], "kwargs": {"days": ["{{scheduled_for-1d:%Y-%m-%d}}"], "{{run}}": None}}
    assert project.result(code, **call) == [[1, "nightly"], {"days": ["2090-01-01"], "{{run}}": None}, "a"]


def test_a_function_sees_its_run_also_in_threads(project):
    code = """
        async def job():
            run = await asyncio.to_thread(punctual.current_run)
            return [run.task_name, run.planned_for, str(run.scheduled_for.tzinfo), run.caused_by.result]
    """
    cause = punctual.Cause(id="0", task_name="import", state="succeeded", result={"rows": 3})
    result = project.result(code, run=dataclasses.replace(RUN, caused_by=cause))
    assert result == ["nightly", "2090-01-02T03:00:00+01:00", "Europe/Berlin", {"rows": 3}]


def test_a_python_without_time_zones_gets_the_offset(project):
    code = "def job(): return punctual.current_run().scheduled_for"
    assert project.result(code, env={"PYTHONTZPATH": ""}) == "2090-01-02T03:00:00+01:00"


@pytest.mark.parametrize("options", [[], ["-I"], ["-P"]])
def test_a_function_sees_none_of_the_servers_modules_and_no_arguments_of_ours(project, options):
    code = """
        from importlib.util import find_spec
        def job(): return [name for name in ("sqlalchemy", "workers", "output", "calling") if find_spec(name)], sys.argv
    """
    (project.folder / "decimal.py").write_text("raise RuntimeError('the project does not import this')")
    assert project.result(code, argv=[pythons.empty(), *options]) == [[], ["app.jobs:job"]]


def test_an_error_has_its_type_and_only_the_projects_frames(project):
    error = project.call("def job():\n    raise KeyError('row 17')").error
    assert (error["type"], error["message"]) == ("KeyError", "'row 17'")
    assert error["traceback"].count("File") == 1
    assert 'jobs.py", line 4, in job' in error["traceback"]


@pytest.mark.parametrize(
    ("exception", "reason", "after"),
    [
        ("ValueError('no')", Reason.ERROR, None),
        ("punctual.PermanentFailure('no')", Reason.ERROR, math.inf),
        ("punctual.RetryLater('no', after=7)", Reason.ERROR, 7),
        ("punctual.ReceiverBusy('no', after=7)", Reason.BUSY, 7),
    ],
)
def test_an_exception_controls_the_retry(project, exception, reason, after):
    outcome = project.call(f"def job(): raise {exception}")
    assert (outcome.reason, outcome.retry_after, outcome.error["message"]) == (reason, after, "no")
    assert outcome.error["type"] in exception


@pytest.mark.parametrize(
    ("code", "words"),
    [
        ("def job(): os._exit(0)", "app.jobs:job has not returned"),
        ("def job(): os.execvp('true', ['true'])", "has not returned"),
        ("def job(): yield", "whose code has not run"),
        ("def job(): pass\nsys.exit(0)", "The import raised SystemExit(0)"),
        ("async def job(): asyncio.get_running_loop().call_soon(sys.exit, 0); await asyncio.sleep(9)", "not finished"),
        ("def job(:", "invalid syntax (jobs.py, line 3)"),
        ("def job():\n    if os.fork(): os.wait(), os._exit(0)", "has not returned"),
        (
            "def job():\n    try: signal.raise_signal(15), time.sleep(9)\n    except Exception: pass",
            "SIGTERM",
        ),
    ],
)
def test_a_function_that_has_not_done_its_work_fails(project, code, words):
    outcome = project.call(code)
    assert (outcome.reason, words in outcome.error["message"]) == (Reason.ERROR, True), outcome


OLD_PYTHON = "import runpy, sys; sys.version_info = (3, 9, 2); runpy.run_path(sys.argv[1], run_name='__main__')"


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"function": "app.job:job"}, "Cannot find the module app.job."),
        ({"function": "shop.jobs:job"}, "Cannot find the module shop.jobs."),
        ({"function": "app.jobs:jbo"}, "Cannot find the function jbo in the module app.jobs"),
        ({"function": "queue:job"}, "/queue.py)"),
        ({"function": "app.jobs:os.sep"}, "is no function"),
        ({"env": {"DJANGO_SETTINGS_MODULE": "settings"}}, "No module named 'django'."),
        ({"argv": ["true"]}, "Name a Python 3.11 or newer"),
        ({"argv": ["sh"]}, "Name a Python 3.11 or newer"),
        ({"argv": ["venv/bin/python"]}, "No such file or directory"),
        ({"argv": [sys.executable, "-c", OLD_PYTHON]}, "Python 3.9 is too old"),
    ],
)
def test_a_call_that_cannot_start_names_the_python_and_the_directory(project, options, words):
    error = project.call("def job(): pass", **options).error
    for part in (words, options.get("argv", [pythons.empty()])[0], str(project.folder)):
        assert part in error["message"]
    assert error["traceback"] is None


def test_django_is_set_up_before_the_import(project, capsys):
    (project.folder / "settings.py").write_text("INSTALLED_APPS = ['django.contrib.contenttypes']")
    options = {"argv": [sys.executable], "env": {"DJANGO_SETTINGS_MODULE": "settings"}}
    code = "from django.contrib.contenttypes.models import ContentType\ndef job(): return ContentType._meta.db_table"
    assert project.result(code, **options) == "django_content_type"
    assert project.result("", function="django.core.management:call_command", args=["check"], **options) is None
    assert "no issues" in capsys.readouterr().out


@pytest.mark.parametrize("size", [100_000, 5_000_000])
def test_a_large_result_is_cut_like_that_of_a_target(project, size):
    assert project.call(f"def job(): return 'x' * {size}").result == outcomes.success("x" * size).result


PRINTING_HANDLER = "type('H', (logging.Handler,), {'emit': lambda _, record: print('own', record.getMessage())})()"


@pytest.mark.parametrize(
    ("setup", "lines"),
    [
        ("pass", ["first", "second"]),
        ("logging.basicConfig(format='own %(message)s')", ["first", "own second"]),
        ("logging.basicConfig(format='own %(message)s', level='INFO')", ["own first", "own second"]),
        (f"logging.root.addHandler({PRINTING_HANDLER}); logging.root.setLevel(20)", ["own first", "own second"]),
        ("logging.basicConfig(filename='log')", ["first", "second"]),
    ],
)
def test_log_records_appear_once_and_in_their_order(project, capsys, setup, lines):
    code = f"""
        logging.getLogger("library").info("imported")
        def job():
            {setup}
            log = logging.getLogger("shop")
            print("a"), log.debug("hidden"), log.info("first"), print("b"), log.warning("second"), print("c")
    """
    project.result(code)
    assert tuple(capsys.readouterr()) == (f"a\n{lines[0]}\nb\n{lines[1]}\nc\n", "")
    assert (project.folder / "log").exists() == ("filename" in setup)


def test_a_value_that_a_log_filter_hides_stays_hidden(project, capsys):
    code = """
        handler = logging.FileHandler("log")
        handler.addFilter(lambda record: "password" not in record.getMessage())
        logging.root.addHandler(handler)
        def job(): logging.info("password hunter2hunter2")
    """
    project.result(code)
    assert "hunter2hunter2" not in str(capsys.readouterr())


FORWARDING = ["sh", "-c", '"$@" & trap "sleep 0.1; kill $!" TERM; wait; wait', "sh"]
"""A wrapper that sends the signal again, as `uv run` does."""


@pytest.mark.parametrize(
    ("kind", "wait", "cleanup", "wrapper"),
    [
        ("def", "time.sleep(99)", "time.sleep(0.3)", []),
        ("def", "time.sleep(99)", "time.sleep(0.3)", FORWARDING),
        ("def", "asyncio.run(asyncio.sleep(99))", "pass", []),
        ("async def", "await asyncio.sleep(99)", "await asyncio.sleep(0.3)", []),
        ("async def", "await asyncio.to_thread(time.sleep, 99)", "pass", []),
        ("async def", "time.sleep(99)", "await asyncio.sleep(0.3)", []),
    ],
)
def test_an_interrupted_function_cleans_up_and_has_a_traceback(project, kind, wait, cleanup, wrapper):
    code = f"""
        {kind} job():
            try:
                pathlib.Path("ready").touch()
                {wait}
            finally:
                {cleanup}
                pathlib.Path("clean").touch()
    """
    error = project.interrupt(code, argv=[*wrapper, pythons.empty()])
    assert (project.folder / "clean").exists()
    assert f"in job\n    {wait}\n" in error["traceback"]
    assert "own_python" not in error["traceback"]


@pytest.mark.thorough
def test_a_function_that_blocks_in_compiled_code_has_a_traceback(project):
    error = project.interrupt("def job():\n    pathlib.Path('ready').touch()\n    sum(range(10**12))")
    assert (
        error["traceback"]
        == f'Traceback (most recent call last):\n  File "{project.folder}/app/jobs.py", line 5, in job\n'
    )


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_function_may_use_and_terminate_a_pool_of_processes(project, capsys, method):
    code = f"""
        import multiprocessing
        def double(number): return 2 * number
        def job():
            with multiprocessing.get_context({method!r}).Pool(2) as pool:
                pool.apply_async(time.sleep, [99])
                return pool.map(double, [1, 2])
    """
    # a short folder, because the address of the fork server has a maximum length
    assert project.result(code, env={"TMPDIR": "/tmp"}) == [2, 4]
    assert capsys.readouterr().err == ""


def test_a_module_of_the_project_hides_none_that_a_spawned_process_needs(project):
    (project.folder / "uuid.py").write_text("")
    code = """
        import concurrent.futures, multiprocessing
        def job():
            with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
                return pool.submit(abs, -2).result()
    """
    assert project.result(code) == 2


def test_the_run_waits_for_the_threads_of_its_function(project):
    project.result("def job(): threading.Timer(0.7, pathlib.Path('uploaded').touch).start()")
    assert (project.folder / "uploaded").exists()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("work", "name"),
    [
        ("threading.Thread(target=time.sleep, args=[2], name='poller').start()", "poller"),
        ("__import__('atexit').register(time.sleep, 2)", "processes or exit handlers"),
    ],
)
def test_the_output_names_the_background_work_that_the_run_waits_for(project, capsys, work, name):
    assert project.result(f"def job(): {work}; return 1") == 1
    assert f"Waiting for {name}" in capsys.readouterr().out


def test_a_python_that_dies_during_its_background_work_fails(project):
    outcome = project.call("def job(): threading.Timer(0.2, os.kill, [os.getpid(), 9]).start()")
    assert (outcome.reason, "has returned, but then" in outcome.error["message"]) == (Reason.ERROR, True)


@pytest.mark.thorough
def test_a_thread_does_not_turn_a_permanent_failure_into_a_timeout(project):
    code = (
        "def job():\n    threading.Thread(target=time.sleep, args=[999]).start()\n    raise punctual.PermanentFailure"
    )
    assert project.call(code).retry_after == math.inf


def test_celerys_ignore_is_a_success_as_in_a_target(project):
    code = "from celery.exceptions import Ignore\ndef job(): raise Ignore"
    assert project.result(code, argv=[sys.executable]) is None


def test_the_first_folder_of_the_path_is_the_project(project):
    assert project.result("def job(): return sys.path[0]") == str(project.folder)


def test_subprocesses_get_the_programs_of_the_project_and_the_workers_only_last(project):
    worker_bin, own_bin = os.path.dirname(sys.executable), os.path.dirname(pythons.empty())  # noqa: PTH120
    code = "import shutil\ndef job(): return shutil.which('python3'), os.get_exec_path()"
    found = project.result(code, env={"PATH": f"{worker_bin}:/usr/bin"})
    assert found == [f"{own_bin}/python3", [own_bin, "/usr/bin", worker_bin]]


def test_a_file_that_a_function_saves_beside_the_main_script_fails_the_run_and_is_kept(project, tmp_path):
    code = "import __main__\ndef job(): pathlib.Path(__main__.__file__).with_name('readings.csv').write_text('21')"
    outcome = project.call(code)
    [saved] = tmp_path.glob("tmp/*/*/*")
    assert (saved.read_text(), str(saved) in outcome.error["message"]) == ("21", True)
    shutil.rmtree(saved.parents[1])


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
@pytest.mark.parametrize("age", ["oldest", "newest"])
def test_a_child_process_sees_the_run(project, capsys, age, method):
    code = f"""
        import concurrent.futures, multiprocessing
        def name(): return punctual.current_run().task_name, sys.path[0]
        def job():
            with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context({method!r})) as pool:
                return pool.submit(name).result()
    """
    assert project.result(code, argv=[pythons.empty(age)], env={"TMPDIR": "/tmp"}) == ["nightly", str(project.folder)]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("age", ["newest"])
def test_a_function_may_use_a_pool_of_interpreters(project, age):
    code = """
        from concurrent.futures import InterpreterPoolExecutor
        def job():
            with InterpreterPoolExecutor(1) as pool: return pool.submit(abs, -2).result()
    """
    assert project.result(code, argv=[pythons.empty(age)]) == 2


def test_a_result_that_the_worker_cannot_read_is_kept_as_text(project):
    result = project.result("def job(): sys.set_int_max_str_digits(0); return 10**5000")
    assert (result["truncated"], result["start"]) == (True, "1" + "0" * 5000)


def test_an_error_whose_traceback_cannot_be_formatted_keeps_its_type(project):
    code = "class Odd(Exception):\n    __getattr__ = {}.__getitem__\ndef job(): raise Odd('no')"
    assert project.call(code).error["type"] == "Odd"


def test_punctuals_own_lines_do_not_count_as_the_output_of_a_function(project, monkeypatch):
    monkeypatch.setattr(output._Process, "pid", os.getpid())
    code = """
        def job():
            logging.basicConfig(force=True)
            logging.root.handlers[-1].addFilter(lambda record: False)
            logging.warning("hidden")
            threading.Thread(target=time.sleep, args=[2]).start()
    """
    captured = output.Output(RunReference(run=uuid4(), task=uuid4(), task_name="", slot=RUN.scheduled_for, attempt=1))
    with captured:
        project.call(code)
    output._unsaved.clear()
    assert [stream for _, stream, _ in split_by_mark(captured.parts.memory.read(0)[1])] == ["remark", "note"]


def test_a_gap_in_loud_log_records_leaves_no_half_of_a_line(monkeypatch):
    monkeypatch.setattr(output._Process, "pid", os.getpid())
    captured = output.Output(RunReference(run=uuid4(), task=uuid4(), task_name="", slot=RUN.scheduled_for, attempt=1))
    with captured:
        stream = function_calls._Output()
        stream.add(f"{MARKS['error']}whole\nhalf of a secr".encode())
        stream.skip(1000)
        stream.add(b"")
    stored = "".join(captured.parts.memory.read(number)[1] for number in range(2))
    assert (stored.endswith("error\x1fwhole\n"), "half" in stored) == (True, False)
    output._unsaved.clear()


@pytest.mark.parametrize(
    ("program", "code", "exception"),
    [
        ("python", "raise ValueError('no table\\nSee https://example.com')", "ValueError: no table"),
        ("python", "raise ValueError('3 errors' + '\\n  field' * 2000)", "ValueError: 3 errors"),
        ("python", "try: 1 / 0\nexcept Exception: raise OSError('a\\nb')", "OSError: a"),
        ("python", "raise ExceptionGroup('g', [KeyError(1)]) from None", "ExceptionGroup: g (1 sub-exception)"),
        ("python", "raise ValueError('one line')", None),
        ("python", "import logging; logging.error('a', stack_info=True); exit('b\\nc')", None),
        ("python", "import sys; sys.exit('first\\nsecond')", None),
        ("node", "throw new TypeError('no table')", "TypeError: no table"),
        ("node", "require('pg-missing')", "Error: Cannot find module 'pg-missing'"),
        ("node", "Promise.reject(new Error('late', {cause: new Error('inner')}))", "Error: late"),
        ("node", "console.error(new RangeError('logged')); process.exit(1)", "RangeError: logged"),
        ("node", "console.error('one line'); process.exit(1)", None),
    ],
)
def test_the_error_of_a_command_names_an_exception_above_its_last_line(capsys, program, code, exception):
    argv = [sys.executable, "-c", code]
    if program == "node":
        argv = [shutil.which("node") or str(fetched(programs.conda, "nodejs=22") / "node"), "-e", code]
    with pytest.raises(shell.ProgramFailed) as failure:
        shell.run.run(argv)
    last_line = capsys.readouterr().err.rstrip().rpartition("\n")[2]
    named = f" [{exception}]" if exception else ""
    assert str(failure.value) == f"{last_line}{named} ({argv[0]} ended with code 1)"


def test_a_function_reads_the_last_success_and_skips(project):
    last = punctual.LastSuccess(id="0", planned_for=RUN.planned_for, started_at=RUN.planned_for, result={"rows": 3})
    code = """
        def job():
            last = punctual.current_run().last_success
            raise punctual.Skip(f"{last.result['rows']} rows at {last.planned_for:%H %Z}")
    """
    with punctual.running(dataclasses.replace(RUN), last_success=last):
        outcome = project.call(code, run=punctual.current_run())
    assert (outcome.is_skip, outcome.result) == (True, '"3 rows at 03 CET"')


@pytest.mark.thorough
def test_only_a_function_that_reads_the_last_success_fails_without_the_database(project):
    def read(_run):
        raise errors.Unavailable

    with punctual.running(dataclasses.replace(RUN), last_success=read):
        run = punctual.current_run()
        assert project.result("def job(): return 1", run=run) == 1
        outcome = project.call("def job(): return punctual.current_run().last_success", run=run)
    assert "could not read last_success" in outcome.error["message"]
