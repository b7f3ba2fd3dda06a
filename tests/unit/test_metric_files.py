"""The metrics that a project declares in a worker."""

import os
import subprocess
import sys

from support.stores import ROOT

PROGRAM = """
from app.telemetry import metrics
from prometheus_client import Counter, multiprocess

Counter("orders", "Orders.").inc(3)
[own] = multiprocess.MultiProcessCollector(None).collect()
of_worker = {each.name: each for each in multiprocess.MultiProcessCollector(None, str(metrics.folder())).collect()}
print(own.samples[0].value, of_worker["orders"].samples[0].value)
"""


def test_a_metric_of_a_project_reaches_its_own_folder_and_the_worker(tmp_path):
    env = os.environ | {"PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT, env=env, text=True) == "3.0 3.0\n"
