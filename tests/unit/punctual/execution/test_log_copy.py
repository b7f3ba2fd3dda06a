"""The output of a connected app's run has no log value that the app hides."""

import io
import json
import logging
import queue
import sys
from logging.handlers import MemoryHandler, QueueHandler, QueueListener
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import structlog
from celery.app.log import TaskFormatter
from celery.utils.log import LoggingProxy
from django.utils import log as django_log

from punctual import context
from punctual.celery.execution import capture
from punctual.execution.log_copy import LEFT_OUT

SECRET = "hunter2"


class Masking(logging.Formatter):
    def __init__(self, secret=SECRET):
        super().__init__("app: %(message)s")
        self.secret = secret

    def format(self, record):
        return super().format(record).replace(self.secret, "[hidden]")


class AsJson(logging.Formatter):
    def format(self, record):
        return json.dumps({"message": super().format(record)})


def drop(record):
    return SECRET not in record.getMessage()


def rewrite(record):
    record.msg, record.args = record.getMessage().replace(SECRET, "[hidden]"), ()
    return True


def handler(*filters, level=0, formatter=None, stream=None):
    made = logging.StreamHandler(stream or io.StringIO())
    made.setLevel(level)
    made.setFormatter(formatter)
    made.filters.extend(filters)
    return made


def queued(*handlers):
    """Return a QueueHandler. As before Python 3.12, it has no attribute `listener`."""
    made = QueueHandler(queue.Queue())
    made.reader = QueueListener(made.queue, *handlers, respect_handler_level=True)
    return made


class App:
    """A tree of loggers apart from pytest's. Each test adds its handlers after the capture has started."""

    def __init__(self):
        self.output = ""
        self.root = logging.RootLogger(logging.DEBUG)
        self.root.addHandler(capture.OutputHandler(self.printed))
        self.manager = logging.Manager(self.root)
        self.log = self.manager.getLogger("shop")

    def printed(self, _stream, text):
        self.output += text

    def redirected(self):
        file = LoggingProxy(self.manager.getLogger("celery.redirected"), logging.WARNING)
        capture._copy_output(self.printed, file, "stdout")
        return file


@pytest.fixture
def app():
    with context.running(object()):
        yield App()


def test_the_output_has_the_urls_of_a_library_only_if_the_app_sets_its_level(app):
    app.root.addHandler(handler())
    library = app.manager.getLogger("httpx")
    library.info("POST /%s", SECRET)
    library.warning("slow")
    library.setLevel("INFO")
    library.info("GET /wanted")
    assert app.output == "slow\nGET /wanted\n"


SETUPS = {
    "level": (lambda: [handler(level="INFO")], ""),
    "dropping filter": (lambda: [handler(drop)], LEFT_OUT),
    "one of two drops": (lambda: [handler(), handler(drop)], "ann has hunter2\n"),
    "one drops, one is for errors": (lambda: [handler(level="ERROR"), handler(drop)], LEFT_OUT),
    "one drops, one masks": (lambda: [handler(drop), handler(formatter=Masking())], "app: ann has [hidden]\n"),
    "one drops, one rewrites": (lambda: [handler(drop), handler(rewrite)], "ann has [hidden]\n"),
    "rewriting filter": (lambda: [handler(rewrite)], "ann has [hidden]\n"),
    "one of two rewrites": (lambda: [handler(), handler(rewrite)], "ann has ***\n"),
    "formatter": (lambda: [handler(formatter=Masking())], "app: ann has [hidden]\n"),
    "one of two masks": (lambda: [handler(), handler(formatter=Masking())], "ann has ***\n"),
    "two masks": (lambda: [handler(formatter=Masking("ann")), handler(formatter=Masking())], "*** has ***\n"),
    "errors only": (lambda: [handler(level="ERROR"), handler()], "ann has hunter2\n"),
    "audit file": (lambda: [handler(logging.Filter("audit")), handler()], "ann has hunter2\n"),
    "null handler": (lambda: [logging.NullHandler(), handler(level="INFO")], ""),
}


@pytest.mark.parametrize("place", ["root", "named logger", "queue"])
@pytest.mark.parametrize("name", SETUPS)
def test_the_output_hides_a_value_as_the_handlers_do(app, name, place):
    make, expected = SETUPS[name]
    logger = app.root if place == "root" else app.log
    logger.handlers += [queued(*make())] if place == "queue" else make()
    app.log.debug("ann has %s", SECRET)
    app.log.info("done")
    assert app.output == f"{expected}done\n"


@pytest.mark.parametrize("formatter", [TaskFormatter("[%(task_name)s] %(message)s", use_color=True), AsJson()])
def test_a_formatter_that_hides_nothing_changes_nothing(app, formatter):
    app.root.addHandler(handler(formatter=formatter))
    app.log.error('no "%s"', "Größe", exc_info=ValueError("a"))
    assert app.output == 'no "Größe"\nValueError: a\n'


def test_a_masked_traceback_stays_masked_in_the_output_and_in_the_log(app):
    formatter = logging.Formatter()
    formatter.formatException = lambda _: "an error"
    app.root.addHandler(own := handler(formatter=formatter))
    app.log.error("failed", exc_info=ValueError(SECRET))
    assert app.output == own.stream.getvalue() == "failed\nan error\n"


def test_the_mails_of_django_do_not_remove_a_traceback(app, monkeypatch):
    monkeypatch.setattr(django_log, "settings", SimpleNamespace(ADMINS=["ann"]))
    mails = django_log.AdminEmailHandler(reporter_class="unittest.mock.MagicMock")
    mails.reporter_class, mails.send_mail = Mock(), Mock()
    app.root.handlers += [handler(), mails]
    app.log.error("failed", exc_info=ValueError("a"))
    assert (app.output, mails.send_mail.call_count) == ("failed\nValueError: a\n", 1)


def test_the_processors_of_structlog_mask_the_output(app):
    kind = structlog.stdlib.ProcessorFormatter
    steps = [kind.remove_processors_meta, lambda *call: call[2] | {"card": "*"}, structlog.processors.JSONRenderer()]
    app.root.addHandler(handler(formatter=kind(processors=steps)))
    structlog.wrap_logger(app.log, [kind.wrap_for_formatter]).info("charged", card=SECRET)
    assert json.loads(app.output) == {"event": "charged", "card": "*"}


@pytest.mark.parametrize("way", ["direct", "queue", "buffer"])
def test_a_filter_with_state_sees_each_record_once(app, way):
    seen = []

    def is_new(record):
        seen.append(record.msg)
        return seen.count(record.msg) == 1

    own = handler(is_new, rewrite)
    first = {"direct": own, "queue": queued(own), "buffer": MemoryHandler(10, target=own)}[way]
    app.root.addHandler(first)
    for message in ("a", "a", SECRET):
        app.log.info(message)
    first.flush()
    if way == "queue":
        first.reader.start()
        first.reader.stop()
    assert seen == ["a", "a", SECRET]
    assert own.stream.getvalue() == "a\n[hidden]\n"
    assert app.output == f"a\n{LEFT_OUT}[hidden]\n"


def test_a_handler_may_mask_after_formatting(app):
    class Handler(logging.StreamHandler):
        def emit(self, record):
            print(self.format(record).replace(SECRET, "*"), file=self.stream)

    app.root.addHandler(Handler(io.StringIO()))
    app.log.info("ann has %s", SECRET)
    assert app.output == "ann has *\n"


def test_a_queue_with_an_unknown_reader_hides_its_records(app):
    app.root.addHandler(QueueHandler(queue.Queue()))
    app.log.info(SECRET)
    assert app.output == LEFT_OUT


def test_a_filter_that_fails_behind_a_queue_does_not_fail_the_task(app):
    app.root.addHandler(first := queued(handler(lambda record: record.missing)))
    app.log.info(SECRET)
    assert (app.output, first.queue.qsize()) == (LEFT_OUT, 1)


def test_a_log_that_is_split_between_stdout_and_stderr_stays_whole(app):
    app.root.addHandler(handler(lambda record: record.levelno < logging.WARNING, stream=sys.stdout))
    app.root.addHandler(handler(level="WARNING", stream=sys.stderr))
    app.log.info("a")
    app.log.error("b")
    assert app.output == "a\nb\n"


def test_a_console_handler_does_not_reveal_a_value_that_another_handler_masks(app):
    console = handler()
    capture._copy_output(app.printed, console.stream, "stderr")
    app.root.handlers += [console, handler(rewrite)]
    app.log.info(SECRET)
    assert app.output == "***\n"


@pytest.mark.parametrize(
    ("own", "shown"),
    [
        (handler(), SECRET),
        (handler(drop), LEFT_OUT),
        (handler(rewrite), "[hidden]"),
        (handler(formatter=Masking()), "***"),
    ],
)
def test_a_print_that_celery_redirects_is_hidden_as_in_the_log(app, own, shown):
    app.root.addHandler(own)
    print(" a\n", SECRET, "b", file=app.redirected())
    assert app.output == f" a\n {shown} b\n"


def test_an_app_without_handlers_keeps_the_last_resort_of_logging(app, monkeypatch):
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    capture._copy_output(app.printed, sys.stderr, "stderr")
    app.root.handlers.pop().attach(app.root)
    app.log.error("failed")
    assert app.output == sys.stderr.getvalue() == "failed\n"


def test_a_print_is_kept_at_any_log_level_of_the_worker(app):
    app.root.setLevel(logging.ERROR)
    print("a", file=app.redirected())
    assert app.output == "a\n"
