"""Programs write the same files and logs with Punctual as with stock Celery. See `tests/comparison/programs.py`."""

from fnmatch import fnmatchcase

import pytest
from comparison.programs import PROGRAMS, WAYS, Workers
from support.engines import Machine

CASES = [(sentry, name) for sentry in ("off", "on") for name in PROGRAMS if sentry in PROGRAMS[name].sentry]


@pytest.fixture(scope="module")
def stack(engine, make_stack, tmp_path_factory):
    stack = make_stack("redis")
    if not isinstance(stack.engine, Machine):  # the image lacks Loguru and Sentry
        stack.engine = Machine(tmp_path_factory.mktemp("nodes"))
    stack.env["PUNCTUAL_EXTERNAL_TARGETS"] = "habits.connected.*@habits-connected"
    stack.start("web")
    stack.start("beat")
    yield stack
    stack.stop_all()
    if stack.engine is not engine:
        stack.engine.close()


@pytest.fixture(scope="module")
def workers_with(stack, tmp_path_factory):
    """Return a function that returns the running workers with or without Sentry, and stops the other ones."""
    running = {}

    def stop():
        while running:
            running.popitem()[1].stop()

    def get(sentry):
        if sentry not in running:
            stop()
            running[sentry] = Workers(stack, tmp_path_factory.mktemp("habits"), sentry)
            running[sentry].start()
        return running[sentry]

    yield get
    stop()


@pytest.mark.parametrize(("sentry", "name"), CASES)
def test_a_program_writes_the_same_files_and_logs_as_with_stock_celery(workers_with, sentry, name):
    workers, program = workers_with(sentry), PROGRAMS[name]
    workers.execute("stock", name)
    expected = workers.files("stock", name)
    assert expected[program.file].count(program.line) == len(WAYS)
    for side in program.sides:
        outputs = workers.execute(side, name)
        assert workers.files(side, name) == expected, side
        assert all(fnmatchcase(output, program.output) for output in outputs), (side, outputs)
