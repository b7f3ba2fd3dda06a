"""The state of a pool process that other runs have used."""

import pytest
from kombu import Queue
from support.jobs import ended
from support.stack_runs import states, with_modules
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

UNDONE = {
    "restored directory": "home = os.getcwd(); os.chdir(folder); os.chdir(home)",
    "same directory": "os.chdir(os.getcwd())",
    "restored stream": "own = sys.stdout; sys.stdout = io.StringIO(); sys.stdout = own",
    "closed replacement": "with open(file, 'w') as sys.stdout: pass",
    "built-in exit": "exit(0)",
    "replaced method": "sys.stdout.write = len",
    "no stream": "sys.stdout = None",
    "wrapped buffer": "sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding='utf-8')",
    "encoding writer": "import codecs; sys.stdout = codecs.getwriter('utf-8')(sys.stdout.buffer)",
    "colorama": "import colorama; colorama.init(); colorama.init()",
    "reopened descriptor": "sys.stdout = os.fdopen(1, 'w', 1)",
    "redirected descriptor": "os.dup2(os.open(file, os.O_WRONLY), 1)",
    "basicConfig": "logging.basicConfig(filename=file, level='DEBUG', force=True)",
    "dictConfig": "logging.config.dictConfig({'version': 1, 'root': {'handlers': []}})",
    "root handler": "logging.root.addHandler(logging.FileHandler(file))",
    "named handler": "log.addHandler(logging.FileHandler(file)); log.propagate = False",
    "logger level": "log.setLevel('DEBUG'); log.debug('cached')",
    "handler level": "for each in logging.root.handlers: each.setLevel('ERROR')",
    "formatter": "for each in logging.root.handlers: each.setFormatter(logging.Formatter('> %(message)s'))",
    "disabled logging": "logging.disable()",
    "signal handler": "signal.signal(signal.SIGTERM, signal.SIG_DFL)",
}
IRREVERSIBLE = {
    "directory": "os.chdir(folder)",
    "deleted directory": "os.mkdir(f'{folder}/a'); os.chdir(f'{folder}/a'); os.rmdir(f'{folder}/a')",
    "streams": "sys.stdout = sys.stderr = open(file, 'w'); sys.stdin = io.StringIO('yes')",
    "colorama on a copying stream": (
        "import colorama, types; own = sys.stdout;"
        "sys.stdout = types.SimpleNamespace(write=own.write, flush=own.flush, fileno=own.fileno, closed=False);"
        "colorama.init()"
    ),
    "closed stream": "sys.stdout.close()",
    "detached buffer": "sys.stdout = io.TextIOWrapper(sys.stdout.detach())",
}


@pytest.fixture(scope="module", autouse=True)
def one_process(stack):
    stack.start_worker(options="--concurrency=1", **with_modules("scripts"))
    poll(lambda: "neighbour" in stack.api.get("/targets").text, within=30)


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "script.log"
    file.touch()
    return file


@pytest.fixture
def script(stack, file):
    return lambda code: run(stack, "script", f"folder, file = '{file.parent}', '{file}'\n{code}")


def run(stack, target, *args):
    return ended(stack, stack.create(target=target, args=args, schedule={"type": "now"}))


def neighbour(stack):
    ended_run = run(stack, "neighbour")
    assert ended_run["error"] is None
    assert stack.api.get(f"/runs/{ended_run['id']}/output").text == "printed\ncomplained\nlogged\n"
    return ended_run["result"]


@pytest.mark.parametrize("name", UNDONE | IRREVERSIBLE)
def test_a_misbehaving_function_does_not_affect_another_target(stack, script, file, name):
    before = neighbour(stack)
    assert script((UNDONE | IRREVERSIBLE)[name])["error"] is None
    after = neighbour(stack)
    assert (after["state"], file.read_text()) == (before["state"], "")
    assert (after["process"] == before["process"]) == (name in UNDONE)


def test_a_failing_run_is_cleaned_up_too_and_module_globals_survive(stack, script):
    before = neighbour(stack)
    assert script("model = 7; sys.stdout = None; logging.disable(); 1 / 0")["state"] == "failed"
    assert neighbour(stack) == before
    assert script("logging.disable(0); result = model")["result"] == 7


def test_a_failing_run_that_changes_the_directory_ends_its_process(stack, script):
    before = neighbour(stack)
    assert script("os.chdir(folder); 1 / 0")["error"]["type"] == "ZeroDivisionError"
    after = neighbour(stack)
    assert after["state"] == before["state"]
    assert after["process"] != before["process"]


@pytest.mark.parametrize("name", ["no stream", "directory", "closed stream"])
def test_a_celery_call_without_a_run_is_cleaned_up_too(stack, file, name):
    before = neighbour(stack)
    code = f"folder = '{file.parent}'; {(UNDONE | IRREVERSIBLE)[name]}; os.remove('{file}')"
    stack.app.send_task("script", [code], queue=Queue("default", no_declare=True), ignore_result=True)
    poll(lambda: not file.exists())
    after = neighbour(stack)
    assert after["state"] == before["state"]
    assert (after["process"] == before["process"]) == (name in UNDONE)


@pytest.mark.parametrize(
    ("setup", "write"),
    [
        ("os.dup2(os.open(file, os.O_WRONLY), 1)", "os.write(1, b'row')"),
        ("own = open(file, 'w'); sys.stdout.write = own.write", "sys.stdout.write('row'); own.flush()"),
    ],
    ids=["descriptor", "method"],
)
def test_a_target_keeps_the_redirection_that_it_has_set_up_once(stack, script, file, setup, write):
    script("sys.stdout.close()")  # for a new process
    script(setup)
    for _ in range(2):
        neighbour(stack)
        script(write)
    script("sys.stdout.close()")
    assert file.read_text() == "rowrow"


def test_a_target_keeps_the_logging_that_it_has_set_up_once(stack, script, file):
    script("sys.stdout.close()")  # for a new process
    script("log.addHandler(logging.FileHandler(file))")
    neighbour(stack)
    script("log.warning('second run')")
    assert file.read_text() == "second run\n"


def test_a_module_that_a_run_imports_keeps_the_handler_of_its_own_logger(stack, script, file):
    code = f"import logging; logging.getLogger(__name__).addHandler(logging.FileHandler('{file}'))"
    file.with_name("shop.py").write_text(code)
    script("sys.stdout.close()")
    script("sys.path.insert(0, folder); import shop")
    neighbour(stack)
    script("sys.stdout.close()")
    assert file.read_text() == "logged\n"


@pytest.mark.parametrize(("logger", "in_file"), [("shop", "***\n"), ("", "")])
def test_the_masking_of_a_project_that_is_set_up_in_a_run_serves_all_targets(stack, script, file, logger, in_file):
    code = f"""
import logging
class Masking(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("logged", "***")
handler = logging.FileHandler("{file}")
handler.setFormatter(Masking())
logging.getLogger("{logger}").handlers = [handler]
"""
    file.with_name("project_setup.py").write_text(code)
    script("sys.stdout.close()")
    script("sys.path.insert(0, folder); import project_setup")
    output = stack.api.get(f"/runs/{run(stack, 'neighbour')['id']}/output").text
    script("sys.stdout.close()")
    assert (output, file.read_text()) == ("printed\ncomplained\n***\n", in_file)


def test_a_console_handler_does_not_echo_a_value_that_another_handler_masks(stack, script):
    script("sys.stdout.close()")
    code = """
masking = logging.FileHandler(file)
masking.format = lambda record: record.getMessage().replace("hunter22", "***")
log.handlers = [logging.StreamHandler(), masking]
log.info("password hunter22")
"""
    assert stack.api.get(f"/runs/{script(code)['id']}/output").text == "password ***\n"


def test_a_script_that_changes_the_directory_at_its_import_has_it_in_every_run(script, tmp_path):
    (tmp_path / "export.py").write_text("import os; os.chdir(os.path.dirname(__file__))")
    runs = [script("sys.path.insert(0, folder); import export; result = os.getcwd()") for _ in range(2)]
    assert [each["result"] for each in runs] == [str(tmp_path)] * 2


def test_a_thousand_ordinary_and_failing_runs_need_no_new_process(stack):
    before = neighbour(stack)
    items = [{"target": "script", "args": [code], "schedule": {"type": "now"}} for code in ("pass", "1 / 0")]
    tasks = {task["id"] for task in stack.api.post("/tasks/bulk", json={"items": items * 500}).json()["items"]}
    expected = [("failed", 1)] * 500 + [("succeeded", 1)] * 500
    poll(lambda: sorted(states(stack, tasks)) == expected, within=120, every=1)
    assert neighbour(stack) == before
