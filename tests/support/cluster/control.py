"""Runs kubectl and Helm against the tests' own node or a named kubeconfig, but never against the current context."""

import hashlib
import json
import os
import shlex
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

from deploy.server.stores import packages
from drill import programs
from support import loopback
from support.stores import ROOT, fetched, need, poll

SCRIPT = Path(__file__).with_name("node.sh")
TAKEN = 3
"""The script's exit code if another test run has started the node."""


class Cluster:
    """A namespace of a cluster. All traffic goes through kubectl, so the tests need no route to the pods."""

    def __init__(self, kubeconfig, namespace, prefix=()):
        self.kubeconfig = kubeconfig
        self.namespace = namespace
        self.prefix = prefix

    def run(self, *argv, stdin="", check=True):
        # Without the caller's variables, because HELM_KUBEAPISERVER and others could select another cluster.
        env = {"PATH": os.environ["PATH"], "HOME": str(Path.home()), "KUBECONFIG": str(self.kubeconfig)}
        result = subprocess.run(
            [*self.prefix, *argv], input=stdin, env=env, cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert not (check and result.returncode), f"{argv}: {result.stdout}{result.stderr}"
        return result

    def kubectl(self, line, *words, **options):
        program = fetched(programs.conda, "kubernetes-client=1.34") / "kubectl"
        return self.run(program, f"--namespace={self.namespace}", *shlex.split(line), *words, **options)

    def helm(self, line, **options):
        program = fetched(programs.conda, "kubernetes-helm=4") / "helm"
        return self.run(program, f"--namespace={self.namespace}", *shlex.split(line), **options)

    def apply(self, *objects):
        self.kubectl("apply -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def pods(self, components="web,beat,worker"):
        listed = self.kubectl("get pods -o json -l", f"app.kubernetes.io/component in ({components})")
        return {pod["metadata"]["name"]: pod for pod in json.loads(listed.stdout)["items"]}

    def ready_pods(self, components="web,beat,worker"):
        return {name for name, pod in self.pods(components).items() if is_ready(pod)}

    def settle(self):
        """Wait until all rollouts have ended, and the replaced pods are gone."""
        self.kubectl("rollout status --timeout=8m deployment")
        poll(lambda: all(is_ready(pod) for pod in self.pods().values()), within=180, every=2)

    @contextmanager
    def new_namespace(self):
        """Create the namespace, which fails if it exists, and delete it at the end."""
        self.kubectl(f"create namespace {self.namespace}")
        try:
            self.kubectl(f"label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted")
            self.kubectl("wait --for=create serviceaccount/default")
            yield self
        finally:
            self.kubectl(f"delete namespace {self.namespace} --timeout=3m", check=False)

    def print_state(self):
        """Print the pods, and the logs of those that are not ready, for the report of a failed test."""
        print(self.kubectl("get pods,jobs").stdout)
        for pod in json.loads(self.kubectl("get pods -o json").stdout)["items"]:
            if not is_ready(pod) and pod["status"]["phase"] != "Succeeded":
                line = "logs --all-containers --ignore-errors --prefix --tail=15"
                print(self.kubectl(line, pod["metadata"]["name"], check=False).stdout)


def is_ready(pod):
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Node:
    """The node of `node.sh`. Its folder keeps the downloads until the requirements change."""

    def __init__(self):
        requirements = hashlib.sha256((ROOT / "requirements/main.txt").read_bytes()).hexdigest()
        self.folder = packages.folder() / "tests" / f"node-{requirements[:8]}"
        self.state = self.folder / "state"

    def cluster(self, namespace):
        return Cluster(self.state / "kubeconfig", namespace, prefix=(SCRIPT, self.folder, "in"))

    @contextmanager
    def running(self):
        need("root and cgroup v1 for a node", there=os.geteuid() == 0 and Path("/sys/fs/cgroup/memory").is_dir())
        for program in ("micromamba", "mmdebstrap", "iptables", "ip"):
            need(f"{program} for a node", there=shutil.which(program))
        subprocess.run([SCRIPT, self.folder, "fetch"], cwd=ROOT, env=loopback.with_package_index(), check=True)
        started = subprocess.run([SCRIPT, self.folder, "up"], cwd=ROOT, check=False)
        try:
            started.check_returncode()
            yield self
        finally:
            if started.returncode != TAKEN:
                subprocess.run([SCRIPT, self.folder, "down"], check=True)
