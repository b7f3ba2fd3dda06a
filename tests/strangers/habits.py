"""Programs that set up their process once, and write files and logs. See `tests/comparison/programs.py`."""

import inspect
import logging
import os
import queue
import sys
from functools import cache
from logging.handlers import QueueHandler, QueueListener, RotatingFileHandler
from pathlib import Path

import loguru
import sentry_sdk
import structlog
from celery import Celery, shared_task, signals

import punctual.celery

FOLDER = Path(os.environ["HABITS_FOLDER"])
SIDE = FOLDER.name

if SIDE != "own":
    app = Celery("habits", broker=os.environ["BROKER_URL"])
    app.conf.task_default_queue = f"habits-{SIDE}"
if SIDE == "connected":
    punctual.celery.connect(app)


def append(file, line):
    with Path(file).open("a") as opened:
        opened.write(f"{line}\n")


if os.environ["HABITS_SENTRY"] == "on":
    sentry_sdk.init(  # it sends nothing, because `append` returns no event
        "http://key@127.0.0.1/1",
        before_send=lambda event, _: append(FOLDER / f"{event.get('logger')}-sentry", event.get("logentry")),
        auto_enabling_integrations=False,
        send_client_reports=False,
    )


@signals.setup_logging.connect
def configure(**_):
    """Without Sentry, the root logger of an app's worker has no handler."""
    if os.environ["HABITS_SENTRY"] == "on":
        handler = RotatingFileHandler(FOLDER / "root_file-log", maxBytes=10**6)
        handler.addFilter(logging.Filter("root_file"))
        logging.root.addHandler(handler)


@signals.worker_process_init.connect
def enter_folder(**_):
    os.chdir(FOLDER)


@shared_task(name=f"habits.{SIDE}.call", ignore_result=True)
def call(program):
    globals()[program]()
    append(FOLDER / f"{program}-calls", "called")


def logger_with(name, *handlers):
    log = logging.getLogger(name)
    log.setLevel(logging.INFO)
    log.handlers = list(handlers)
    return log


def file_handler(name, *filters):
    handler = logging.FileHandler(FOLDER / name)
    handler.setFormatter(logging.Formatter("%(module)s:%(funcName)s:%(lineno)d %(message)s"))
    handler.filters.extend(filters)
    return handler


@cache
def enter_exports():
    Path("directory-exports").mkdir(exist_ok=True)
    os.chdir("directory-exports")


def directory():
    enter_exports()
    append("directory-rows", "row")


@cache
def redirect():
    sys.stdout = (FOLDER / "stream-log").open("a")


def stream():
    redirect()
    print("row", flush=True)


def is_audit(record):
    return hasattr(record, "audit")


def bill(log):
    log.info("started", stacklevel=2)
    log.info("charged", extra={"audit": True})
    log.error("bad row")


def audit_only():
    bill(logger_with("audit_only", file_handler("audit_only-log", is_audit)))


def audit_and_parent():
    logger_with("audit_and_parent", file_handler("audit_and_parent-all"))
    bill(logger_with("audit_and_parent.billing", file_handler("audit_and_parent-log", is_audit)))


def audit_queue():
    listener = QueueListener(queue.Queue(), file_handler("audit_queue-log", is_audit), file_handler("audit_queue-all"))
    listener.start()
    bill(logger_with("audit_queue", QueueHandler(listener.queue)))
    listener.stop()


def root_file():
    logging.getLogger("root_file").warning("payment failed")


class Bridge(logging.Handler):
    """Forwards records to Loguru. It finds the caller at a fixed depth, or as in a version of Loguru's manual."""

    def __init__(self, manual):
        super().__init__()
        self.manual = manual

    def emit(self, record):
        frame, depth = {
            "fixed": (None, 6),
            "0.6": (logging.currentframe(), 2),
            "0.7.0": (sys._getframe(6), 6),
            "0.7.3": (inspect.currentframe().f_back, 1),
        }[self.manual]
        while frame and frame.f_code.co_filename == logging.__file__:
            frame, depth = frame.f_back, depth + 1
        loguru.logger.opt(depth=depth).log(record.levelname, f"{self.manual} {record.getMessage()}")


def bridges():
    loguru.logger.remove()
    loguru.logger.add(FOLDER / "bridges-log", filter=__name__, format="{name}:{function}:{line} {message}")
    logger_with("bridges", *map(Bridge, ("fixed", "0.6", "0.7.0", "0.7.3"))).error("payment failed")


def callsite():
    kind, steps = structlog.stdlib.ProcessorFormatter, structlog.processors
    add_caller = steps.CallsiteParameterAdder([steps.CallsiteParameter.FUNC_NAME], additional_ignores=["sentry_sdk"])
    handler = file_handler("callsite-log")
    handler.setFormatter(kind(processors=[add_caller, kind.remove_processors_meta, steps.KeyValueRenderer()]))
    structlog.wrap_logger(logger_with("callsite", handler), [kind.wrap_for_formatter]).info("paid")


def stack():
    handler = file_handler("stack-log")
    handler.formatter.formatStack = lambda text: "\n".join(text.splitlines()[-4:])  # the frames of this module
    logger_with("stack", handler).info("paid", stack_info=True)


def basic_config():
    logging.basicConfig(filename=FOLDER / "basic_config-log")
    logging.getLogger("basic_config").warning("payment failed")
