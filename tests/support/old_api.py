"""The real API of an earlier release, in a process that reads its requests from standard input."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from drill import previous_release
from support.callers import KEY

SERVER = """
import json, sys
answers, sys.stdout = sys.stdout, sys.stderr
from web import main

client = main.create_app().test_client()
for method, path, body in map(json.loads, sys.stdin):
    response = client.open(path, method=method, json=body, headers={"Authorization": f"Bearer {sys.argv[1]}"})
    answer = {"status_code": response.status_code, "text": response.text, "json": response.get_json(silent=True)}
    print(json.dumps(answer), file=answers, flush=True)
"""


class Old:
    """The API of an earlier release."""

    def __init__(self, process):
        self.process = process

    def send(self, method, path, body=None):
        print(json.dumps([method, path, body]), file=self.process.stdin, flush=True)
        return SimpleNamespace(**json.loads(self.process.stdout.readline()))

    def ask(self, method, path, body=None):
        response = self.send(method, path, body)
        assert response.status_code < 300, response.text
        return response

    def post(self, path, json):
        return self.ask("POST", path, json)


def extract(folder, release):
    """Extract the files of a release into a new folder, or skip the test."""
    if not previous_release.is_there():
        pytest.skip("needs git, and the history of this repository")
    return previous_release.extract(folder, release)


@contextmanager
def start(files, **settings):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(
        [sys.executable, "-c", SERVER, KEY], cwd=files, env=os.environ | settings, **pipes
    ) as process:
        yield Old(process)
