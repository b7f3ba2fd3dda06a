"""The Helm chart and `overlays/small` on a real node, while a task is due each second.

`DRILL=1 script/test -m node -s` takes about 30 minutes, on an otherwise idle machine. It starts its own isolated node,
which needs root, Debian 12 with cgroup v1, micromamba, mmdebstrap, iptables and iproute2. It never uses your current
context. To test the chart in a new namespace of another cluster:

    export TEST_KUBECONFIG=~/test.kubeconfig TEST_IMAGE=registry.example.com/punctual:v1
    DRILL=1 script/test -m node -k TestChart -s
"""

import json
import os
import re
import secrets

import pytest
from support import manifests
from support.cluster import control, images, overlay
from support.cluster.workload import Workload
from support.stores import ROOT, poll

from drill import previous_release

pytestmark = [pytest.mark.node, pytest.mark.timeout(1800)]

GUIDE = ROOT / "docs/guides/operating/kubernetes.md"

# Between two calls, because a run whose worker dies before it records the outcome is rightly repeated.
# The signal reaches only the processes of the pod.
SIGNAL_POD = "import os, signal, time; time.sleep(({} - time.time()) % 1); os.kill(-1, signal.{})"


@pytest.fixture(scope="module")
def node():
    with control.Node().running() as started:
        with images.importing(started) as archive:
            images.add_stores(archive)
            images.add_punctual(archive, started, ROOT, "first", "second", "third")
        yield started


class Installation:
    """The chart with the trial stores, installed by the commands of the guide."""

    def __init__(self, cluster, image):
        self.cluster = cluster
        self.image = image
        self.password = secrets.token_hex(32)
        self.create_secret("punctual")
        cluster.kubectl("apply -f deploy/helm/trial-stores.yaml")
        cluster.kubectl("wait --for=condition=ready --timeout=5m pod trial-postgresql trial-redis trial-rabbitmq")
        self.upgrade()
        self.workload = Workload(cluster, image, self.password)

    def create_secret(self, name, wrong_key=None):
        options = []
        for key, value in re.findall(r'--from-literal=(\w+)="(.+?)"', GUIDE.read_text()):
            password = "mistyped" if key == wrong_key else self.password
            options.append(f"--from-literal={key}=" + re.sub(r"\$password|\$\(.+\)", password, value))
        self.cluster.kubectl(f"create secret generic {name}", *options)

    def upgrade(self, options="", *, check=True):
        repository, _, tag = self.image.rpartition(":")
        line = f"""
            upgrade --install punctual deploy/helm/punctual --set image.repository={repository} --set image.tag={tag}
            --set existingSecret=punctual --wait --set settings.PUNCTUAL_HTTP_ALLOW_PRIVATE=on
            --set settings.PUNCTUAL_SHELL=on {options}
        """
        return self.cluster.helm(line, check=check)

    def signal_worker(self, pod, name):
        code = SIGNAL_POD.format(self.workload.first + 0.6, name)
        self.cluster.kubectl(f"exec {pod} -- python -c", code, check=False)

    def restarts(self, pod):
        return self.cluster.pods()[pod]["status"]["containerStatuses"][0]["restartCount"]


@pytest.fixture(scope="class")
def installation(request):
    namespace = f"punctual-test-{secrets.token_hex(4)}"
    if kubeconfig := os.environ.get("TEST_KUBECONFIG"):
        image = os.environ.get("TEST_IMAGE") or pytest.fail("set TEST_IMAGE to REPOSITORY:TAG of this code's image")
        cluster = control.Cluster(kubeconfig, namespace)
    else:
        image = f"{images.REPOSITORY}:first"
        cluster = request.getfixturevalue("node").cluster(namespace)
    with cluster.new_namespace():
        try:
            yield Installation(cluster, image)
        finally:
            cluster.print_state()
            cluster.helm("uninstall punctual --wait --cascade=foreground", check=False)  # while the stores still run


class TestChart:
    def test_the_installation_passes_helm_test(self, installation):
        installation.cluster.helm("test punctual")
        assert len(installation.cluster.ready_pods()) == 6
        installation.workload.assert_punctual("installed")

    def test_a_beat_pod_is_deleted(self, installation):
        cluster = installation.cluster
        for pod in cluster.pods("beat"):  # each in turn, because only one holds the bucket of the task
            cluster.kubectl(f"delete pod {pod}")
            cluster.settle()
        installation.workload.assert_punctual("beats deleted")

    def test_a_worker_is_killed(self, installation):
        cluster, workload = installation.cluster, installation.workload
        job = workload.start_job(target="debug.sleep", args=[15])
        pod = workload.run_of(job)["worker"].partition("@")[2]
        installation.signal_worker(pod, "SIGKILL")
        assert workload.outcome(job) == ("succeeded", 2)
        cluster.settle()
        workload.assert_punctual("worker killed")

    def test_workers_scale_from_one_to_three_and_back(self, installation):
        for count in (1, 3, 1, 2):
            installation.upgrade(f"--set workerDefaults.replicaCount={count}")
            installation.cluster.settle()
            assert len(installation.cluster.ready_pods("worker")) == count
        installation.workload.assert_punctual("scaled")

    @pytest.mark.parametrize("key", ["DATABASE_URL", "REDIS_URL", "BROKER_URL"])
    def test_a_rollout_with_a_wrong_password_fails_and_is_rolled_back(self, installation, key):
        cluster = installation.cluster
        working = cluster.ready_pods()
        revision = json.loads(cluster.helm("status punctual -o json").stdout)["version"]
        name = key.lower().replace("_", "-")
        installation.create_secret(name, wrong_key=key)
        options = f"--set existingSecret={name} --timeout=50s"
        if key == "DATABASE_URL":
            assert "pre-upgrade" in installation.upgrade(options, check=False).stderr
            assert cluster.pods().keys() == working
        assert installation.upgrade(f"{options} --no-hooks", check=False).returncode
        assert [pod["status"]["phase"] for pod in cluster.pods().values()] == ["Running"] * 9
        assert cluster.ready_pods() == working
        cluster.helm(f"rollback punctual {revision} --wait")
        cluster.settle()
        assert cluster.ready_pods() == working
        installation.workload.assert_punctual(f"wrong password in {key}")

    def test_a_large_temporary_file_evicts_no_worker(self, installation):
        working = installation.cluster.ready_pods()
        script = "fallocate -l 1200M /tmp/large && sleep 80 && rm /tmp/large"  # the kubelet measures once a minute
        job = installation.workload.start_job(target="shell.run", kwargs={"argv": ["sh", "-c", script]})
        assert installation.workload.outcome(job) == ("succeeded", 1)
        assert installation.cluster.ready_pods() == working

    @pytest.mark.parametrize(("drain", "seconds"), [("false", 80), ("true", 170)])
    def test_a_rollout_does_not_interrupt_a_long_job(self, installation, drain, seconds):
        cluster, workload = installation.cluster, installation.workload
        installation.upgrade(f"--set workerDefaults.drain={drain}")
        cluster.settle()
        old = cluster.ready_pods()
        job = workload.start_job(target="shell.run", kwargs={"argv": ["sleep", str(seconds)]})
        installation.upgrade(f"--set workerDefaults.drain={drain} --set podAnnotations.release=next")
        assert not cluster.ready_pods() & old
        assert workload.outcome(job) == ("succeeded", 1)
        cluster.helm("rollback punctual --wait")
        cluster.settle()
        workload.assert_punctual(f"rollout during a job of {seconds} s, and rollback")

    def test_a_frozen_worker_is_restarted_although_it_cannot_drain(self, installation):
        installation.upgrade("--set workerDefaults.drain=true --set flower.enabled=true")
        installation.cluster.settle()
        pod = min(installation.cluster.pods("worker"))
        installation.signal_worker(pod, "SIGSTOP")
        poll(lambda: installation.restarts(pod), within=150, every=3)
        installation.cluster.settle()
        installation.workload.assert_punctual("worker frozen")


@pytest.fixture
def plain_stores(node):
    with node.cluster("punctual").new_namespace() as cluster:
        cluster.kubectl("apply --server-side -f -", stdin=manifests.make_secrets().stdout)
        cluster.apply(*overlay.stores(node))
        yield cluster
        cluster.print_state()


def assert_runs_image(cluster, tag):
    cluster.settle()
    assert {pod["spec"]["containers"][0]["image"] for pod in cluster.pods().values()} == {f"{images.REPOSITORY}:{tag}"}


def test_the_overlay_upgrades_from_the_previous_release_by_one_apply(node, plain_stores, tmp_path):
    cluster = plain_stores
    previous = previous_release.extract(tmp_path / "release")
    with images.importing(node) as archive:
        images.add_punctual(archive, node, previous, "previous")
    jobs = "job/punctual-release job/punctual-broker-users"
    cluster.kubectl("apply -k", overlay.write(tmp_path / "previous", previous, "previous"))
    cluster.kubectl(f"patch {jobs} --patch", '{"spec": {"ttlSecondsAfterFinished": 3600}}')
    cluster.kubectl(f"wait --timeout=10m --for=condition=complete {jobs}")
    assert_runs_image(cluster, "previous")
    workload = Workload(cluster, f"{images.REPOSITORY}:first", manifests.secret("punctual-web")["PUNCTUAL_ADMIN_KEY"])

    # While the old jobs exist, Kubernetes refuses new jobs of the same names.
    working = cluster.ready_pods()
    refused = cluster.kubectl("apply -k", overlay.write(tmp_path / "refused", ROOT, "first"), check=False)
    assert "field is immutable" in refused.stderr
    assert cluster.kubectl("rollout status --timeout=45s deployment/punctual-beat", check=False).returncode
    assert cluster.ready_pods() == working
    workload.assert_punctual("new pods without their migration")

    cluster.kubectl(f"patch {jobs} --patch", '{"spec": {"ttlSecondsAfterFinished": 0}}')  # an hour later
    cluster.kubectl(f"wait --for=delete {jobs}")
    cluster.kubectl("apply -k", overlay.write(tmp_path / "first", ROOT, "first"))
    assert_runs_image(cluster, "first")
    workload.assert_punctual("upgrade by one apply")

    cluster.kubectl("wait --timeout=70s --for=delete job/punctual-release")
    cluster.kubectl("apply -k", overlay.write(tmp_path / "second", ROOT, "second"))
    cluster.kubectl("apply -k", overlay.write(tmp_path / "third", ROOT, "third", ["unique-jobs"]))
    assert_runs_image(cluster, "third")
    workload.assert_punctual("two further images, the last with unique-jobs")

    again = overlay.write(tmp_path / "again", ROOT, "first")
    cluster.kubectl(f"delete {jobs} --ignore-not-found")
    cluster.kubectl("apply --selector punctual/first=true -k", again)
    cluster.kubectl(f"wait --timeout=10m --for=condition=complete {jobs}")
    cluster.kubectl("apply -k", again)
    assert_runs_image(cluster, "first")
    workload.assert_punctual("the four commands of 0.6.0")
