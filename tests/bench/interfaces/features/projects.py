"""The functions of a project, and a log of 10 MB."""

import sys

from bench import scale
from bench.interfaces.bench import Bench, unique
from bench.interfaces.features.pipelines import run_until
from bench.interfaces.population import daily
from bench.interfaces.rows import BATCH

JOBS = """
def work():
    return 1

def talk(lines):
    for number in range(lines):
        print(f"INFO row {number} of the export was written to /srv/exports/part-{number}.csv")
"""


def functions(bench: Bench) -> None:
    server, stem = bench.server, unique("project")
    bench.file("shop_jobs.py", JOBS)
    bench.file(
        ".env", "".join(f"TOKEN_{number}=k8Hq2LmZ0pXw7Rt5{number**5:x}\nPORT_{number}=80\n" for number in range(20))
    )
    options = ("--dir", server.files, "--python", sys.executable, "--env-file", ".env", "--allow", "shop_jobs:*")
    data, whole = ("--data", server.data), {"expect": BATCH, "is_whole_server": True}
    bench.cli("projects set", "projects", "set", "shop", *options, *data, is_needed=True, **whole)

    task = {"target": "shop/shop_jobs:work", "schedule": daily()}
    bench.rest("save a task of a project", "/tasks", task | {"name": stem})
    items = [task | {"name": f"{stem}-{number}"} for number in range(scale.count(50))]
    ids = [each["id"] for each in server.send("POST", "/tasks/bulk", {"items": items})["items"]]
    run_until(bench, "50 runs of a project", ids, ids, "succeeded")
    bench.cli("reload --check of a project", "reload", "--check", *data, codes=(0, 1), **whole)

    loud = {"name": f"{stem}-talk", "target": "shop/shop_jobs:talk", "args": [scale.count(130_000)]}
    loud_id = server.send("POST", "/tasks", task | loud)["id"]
    run_until(bench, "print 10 MB", [loud_id], [loud_id], "succeeded")
    [run] = server.select("SELECT id FROM runs WHERE task_id = %s", loud_id)
    bench.rest("log of 10 MB", f"/runs/{run}/output")
    bench.page("log of 10 MB: the run", f"/runs/{run}")
    bench.page("log of 10 MB: download", f"/runs/{run}/output?download=1")
    bench.client("log of 10 MB", lambda client: list(client.output(str(run))))
    bench.cli("log of 10 MB", "runs", "output", run, expect=BATCH)
    server.repeat("delete", q=stem)
