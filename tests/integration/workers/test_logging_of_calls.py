"""A call logs as a script would. Only the run's output gets further records."""

import subprocess
import sys

import pytest

from punctual.own_python.info_records import LEVEL_ADVICE
from workers.targets import shell

JOB = """
import logging, logging.config, logging.handlers, pathlib, queue

def file(*filters, level=0, formatter=None):
    handler = logging.FileHandler("log")
    handler.setLevel(level), handler.setFormatter(formatter), handler.filters.extend(filters)
    return handler

class Masking(logging.Formatter):
    def format(self, record): return super().format(record).replace("own", "***")

def count(record):
    with open("log", "a") as seen: return seen.write("filtered ")

FILE = {{"version": 1, "handlers": {{"file": {{"()": file}}}}}}

def job():
    {setup}
    log = logging.getLogger("shop.jobs")
    log.debug("own debug"), log.info("own %s", "info"), log.log(25, "own notice"), log.warning("own warning")
    logging.LoggerAdapter(log).info("own adapter")
    logging.getLogger("httpx").info("POST /TOKEN")
    logging.getLogger("azure.core.pipeline.policies.http_logging_policy").info("GET /TOKEN")
    logging.getLogger("urllib3").addHandler(logging.NullHandler())
    logging.getLogger("urllib3.connectionpool").warning("Retrying /TOKEN")
    with open("log", "a") as seen:
        levels = [each.getEffectiveLevel() for each in (logging.root, log, logging.getLogger("httpx"))]
        print(levels, log.isEnabledFor(20), logging.LoggerAdapter(log).isEnabledFor(20), logging.root.handlers == [],
              file=seen)

if __name__ == "__main__":
    job()
"""

ALL = ["own info", "own notice", "own warning", "own adapter"]
REMARK = LEVEL_ADVICE.strip()

SETUPS = {
    "pass": ALL,
    "logging.basicConfig(filename='log')": ALL,
    "logging.basicConfig(filename='log', format='%(funcName)s %(lineno)d', level='INFO')": None,
    "logging.basicConfig(filename='log', level='INFO')": ALL,
    "logging.basicConfig(filename='log', level='DEBUG')": ["own debug", *ALL],
    "logging.basicConfig(filename='log', level='WARNING')": ["own warning"],
    "logging.root.addHandler(file())": ALL,
    "logging.root.addHandler(file(level='WARNING'))": [REMARK, "own warning"],
    "logging.root.addHandler(file(count))": [REMARK, "own warning"],
    "logging.root.addHandler(file(formatter=Masking()))": [REMARK, "*** warning"],
    "logging.root.addHandler(file(formatter=Masking())), logging.root.setLevel('INFO')": [
        line.replace("own", "***") for line in ALL
    ],
    "logging.root.addHandler(logging.handlers.MemoryHandler(1, target=file(count)))": [REMARK, "own warning"],
    "logging.getLogger('shop.jobs').addFilter(count)": [REMARK, "own warning"],
    "logging.getLogger('shop').addHandler(file())": ALL,
    "logging.getLogger('shop').setLevel('WARNING')": ["own warning"],
    "logging.getLogger('httpx').setLevel('INFO')": [*ALL, "POST /TOKEN"],
    "logging.getLogger('urllib3').setLevel('WARNING')": [*ALL, "Retrying /TOKEN"],
    "logging.basicConfig(level='INFO', format='%(message)s', handlers=[logging.StreamHandler(), file()])": ALL,
    "logging.basicConfig(level='INFO', format='%(message)s'), logging.getLogger('httpx').setLevel('INFO')": [
        *ALL,
        "POST /TOKEN",
    ],
    "logging.disable(logging.INFO)": ["own notice", "own warning"],
    "logging.config.dictConfig(FILE | {'root': {'handlers': ['file']}})": ALL,
    "logging.config.dictConfig(FILE | {'root': {'handlers': ['file'], 'level': 'INFO'}})": ALL,
    "logging.config.dictConfig(FILE | {'loggers': {'shop': {'handlers': ['file'], 'propagate': False}}})": [],
    "logging.getLogger('shop.jobs'), logging.config.dictConfig(FILE)": [],
    "import django.conf; django.conf.settings.configure(LOGGING=FILE | {'root': {'handlers': ['file']}});"
    " django.setup()": ALL,
}


def call(folder, code):
    (folder / "jobs.py").write_text(code)
    shell.run.run([sys.executable], {}, str(folder), {"function": "jobs:job"})


@pytest.mark.parametrize(("setup", "lines"), SETUPS.items())
def test_a_project_logs_in_a_call_as_in_a_script(tmp_path, capsys, setup, lines):
    call(tmp_path, JOB.format(setup=setup))
    of_call = (tmp_path / "log").read_text()
    (tmp_path / "log").unlink()
    subprocess.run([sys.executable, "jobs.py"], cwd=tmp_path, check=True, capture_output=True)
    assert of_call == (tmp_path / "log").read_text()
    printed = capsys.readouterr().out.splitlines()
    assert lines is None or printed == lines


def test_a_faulty_info_call_that_a_script_skips_does_not_fail_a_call(tmp_path, capsys):
    call(tmp_path, "import logging\ndef job(): logging.info('a', extra={'name': 1}), logging.info('b')")
    assert tuple(capsys.readouterr()) == ("b\n", "")


def test_a_request_during_the_import_leaves_no_url_in_the_output(tmp_path, capsys):
    setup = "import logging\nlogging.basicConfig(level='INFO')\nlogging.getLogger('httpx').info('GET /TOKEN')\n"
    call(tmp_path, f"{setup}def job(): print('done')")
    assert tuple(capsys.readouterr()) == ("done\n", "")


def test_the_output_has_the_warnings_of_api_clients_but_not_their_requests(tmp_path, capsys):
    names = [
        *("elastic_transport.transport", "elasticsearch", "opensearch", "opensearchpy.trace", "stripe"),
        *("twilio.http_client", "twilio.async_http_client", "urllib3.connectionpool"),
        *("openai._base_client", "anthropic._base_client", "groq._base_client"),
    ]
    lines = f"[(log.info('GET /TOKEN'), log.warning(log.name)) for log in map(logging.getLogger, {names})]"
    call(tmp_path, f"import logging\ndef job(): {lines}")
    assert capsys.readouterr().out.splitlines() == names
