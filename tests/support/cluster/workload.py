"""A task that is due each second, and a receiver in the cluster that logs each call."""

import json
from collections import defaultdict
from datetime import datetime
from urllib.parse import unquote

from support.stores import poll

MAX_DELAY = 10

RECEIVER = """
import http.server, os, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        os.write(1, f"call {self.path} {time.time()}\\n".encode())
        self.send_response_only(204)
        self.end_headers()

http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""

REQUEST = """
import json, sys, urllib.request
path, key, body = json.load(sys.stdin)
headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
request = urllib.request.Request(f"http://punctual-web/api/v1{path}", body and json.dumps(body).encode(), headers)
try:
    print(urllib.request.urlopen(request, timeout=30).read().decode())
except urllib.error.HTTPError as error:
    sys.exit(error.read())
"""


def restricted_pod(name, image, command, **spec):
    rights = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    container = {"name": "main", "image": image, "command": command, "securityContext": rights}
    container["resources"] = {"requests": {"cpu": "100m"}}
    container["volumeMounts"] = [
        {"name": each["name"], "mountPath": f"/{each['name']}"} for each in spec.get("volumes", ())
    ]
    user = {"runAsNonRoot": True, "runAsUser": 999, "seccompProfile": {"type": "RuntimeDefault"}}
    spec |= {"containers": [container], "securityContext": user, "terminationGracePeriodSeconds": 1}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"test": name}}, "spec": spec}


class Workload:
    def __init__(self, cluster, image, key):
        self.cluster = cluster
        self.key = key
        cluster.apply(restricted_pod("receiver", image, ["python", "-c", RECEIVER]))
        cluster.kubectl("expose pod receiver --port=8080")
        cluster.kubectl("wait --for=condition=ready --timeout=2m pod/receiver")
        poll(lambda: "http.request" in str(self.api("/targets")), within=60, every=1)
        task = {
            "target": "http.request",
            "kwargs": {"url": "http://receiver:8080/{{scheduled_for}}"},
            "schedule": {"type": "interval", "every": 1},
            "overlap": "allow",  # the default would skip a slot while the one before it is late
        }
        self.task = self.api("/tasks", task)
        self.first = datetime.fromisoformat(self.task["next_run_at"]).timestamp()
        self.counted = 0

    def api(self, path, body=None):
        request = json.dumps([path, self.key, body])
        return json.loads(self.cluster.kubectl("exec -i receiver -- python -c", REQUEST, stdin=request).stdout)

    def start_job(self, **fields):
        task = self.api("/tasks", {"schedule": {"type": "now"}, "timeout": 900} | fields)
        poll(lambda: self.run_of(task).get("started_at"), within=30, every=1)
        return task

    def run_of(self, task):
        return next(iter(self.api(f"/tasks/{task['id']}/runs")["items"]), {})

    def outcome(self, task):
        poll(lambda: self.run_of(task)["finished_at"], within=300, every=3)
        run = self.run_of(task)
        return run["state"], run["attempt"]

    def assert_punctual(self, event):
        """Check that each slot since the last check has reached the receiver in time, and that none ever came twice."""
        now = float(self.cluster.kubectl("exec receiver -- sh -c", f"date +%s; sleep {MAX_DELAY + 1}").stdout)
        slots = range(self.counted, int(now - self.first))
        self.counted = slots.stop
        delays = self._delays()
        lost = [slot for slot in slots if slot not in delays]
        doubled = [slot for slot, calls in delays.items() if len(calls) > 1]
        worst = max(delays[slot][0] for slot in slots if slot in delays)
        print(f"\n{event}: {len(slots)} slots, {len(lost)} lost, {len(doubled)} doubled, worst delay {worst:.1f} s")
        assert (lost, doubled) == ([], []), self.api(f"/tasks/{self.task['id']}/runs?state=skipped")
        assert worst <= MAX_DELAY

    def _delays(self):
        delays = defaultdict(list)
        for line in self.cluster.kubectl("logs receiver").stdout.splitlines():
            if line.startswith("call /"):
                _, path, arrived_at = line.split()
                due_at = datetime.fromisoformat(unquote(path[1:])).timestamp()
                delays[round(due_at - self.first)].append(float(arrived_at) - due_at)
        return delays
