"""The nodes of the acceptance tests: processes have the interface of containers, and Docker gets valid options."""

import inspect
import os
import signal

import docker
import psutil
import pytest
from docker.api.build import BuildApiMixin
from docker.models import containers
from pytest_celery import CeleryTestNode
from pytest_docker_tools.exceptions import ContainerFailed
from support import nodes
from support.engines import Docker, Machine, Process, find
from support.jobs import is_alive
from support.stores import ROOT, SLOWDOWN, poll

PATIENT = "sleep 60 & trap 'kill $!; echo ended; exit 3' TERM; echo begun; wait"


@pytest.fixture
def start(tmp_path):
    """Return a function that starts a shell script as a node."""
    created_nodes = []

    def call(script):
        argv = ["bash", "-c", script]
        created_nodes.append(
            CeleryTestNode(nodes.Container(Machine(tmp_path).python("shell", argv, {"PATH": os.environ["PATH"]})))
        )
        return created_nodes[-1]

    yield call
    for node in created_nodes:
        node.teardown()


def test_a_process_has_only_attributes_that_a_docker_container_has_too():
    attributes = {name for name in vars(Process) if not name.startswith("_")}
    assert attributes <= set(dir(containers.Container()))


def test_a_process_can_be_ended_by_a_signal_and_reports_its_exit_code(start):
    node = start(PATIENT)
    poll(lambda: "begun" in node.logs())
    assert node.ready()
    node.kill("SIGTERM")
    assert node.container.wait(within=10 * SLOWDOWN) == 3
    assert node.logs() == "begun\nended\n"
    node.kill()  # like a container, a process that has ended can be killed again
    with pytest.raises(ContainerFailed, match="ended before it was ready: begun\nended"):
        node.ready()


def test_killing_a_process_ends_its_children_and_it_can_be_restarted(start):
    node = start(PATIENT)
    poll(lambda: "begun" in node.logs())
    family = psutil.Process(node.container.attrs["State"]["Pid"]).children()
    node.kill(signal.SIGKILL)
    assert node.container.wait(within=10 * SLOWDOWN) == 128 + signal.SIGKILL
    poll(lambda: not any(is_alive(child.pid) for child in family))
    node.restart()
    poll(lambda: node.logs() == "begun\nbegun\n")
    assert node.ready()


def test_the_error_about_a_process_that_does_not_end_contains_its_last_output(start):
    node = start("trap '' TERM; echo deaf; while :; do sleep 1; done")
    poll(lambda: "deaf" in node.logs())
    node.kill("SIGTERM")
    with pytest.raises(pytest.fail.Exception, match=r"shell did not end within 0.1 s: deaf"):
        node.container.wait(within=0.1)


class FakeEngine:
    """Replaces Docker's client, accepts the same options, and records them."""

    def __init__(self):
        self.containers = self.images = self
        self.built, self.ran = [], []

    def build(self, **options):
        inspect.signature(BuildApiMixin.build).bind(self, **options)
        self.built.append(options)
        return "an image", []

    def run(self, image, command=None, **options):
        assert options.pop("detach")
        arguments = {"image": image, "command": command, "version": docker.constants.DEFAULT_DOCKER_API_VERSION}
        self.ran.append(
            containers._create_container_args(arguments | options)
        )  # raises an exception for an unknown option
        return self

    def reload(self):
        """Do the same as for a container that has just started."""


def test_with_docker_a_worker_uses_the_image_of_the_dockerfile_and_the_network_of_the_machine(tmp_path):
    fake_engine = FakeEngine()
    env = {"PATH": "/here", "BROKER_URL": "amqp://127.0.0.1"}
    engine = Docker(fake_engine)
    engine.procfile("worker.1", "worker", "-Q mail", env)
    engine.python("billing", ["celery"], env, tmp_path)
    [built] = fake_engine.built
    assert (ROOT / "Dockerfile").samefile(f"{built['path']}/Dockerfile")
    assert (ROOT / "Dockerfile").read_text().endswith(f"FROM {built['target']}\n")  # the image that users get
    worker, billing = fake_engine.ran
    assert worker["image"] == "an image"
    assert worker["command"] == ["bash", "-c", "exec celery -A workers.main:celery_app worker -Q mail"]
    assert worker["environment"] == {"BROKER_URL": "amqp://127.0.0.1"}
    assert worker["host_config"]["NetworkMode"] == "host"
    assert worker["working_dir"] is None
    assert billing["working_dir"] == str(tmp_path)
    assert f"{tmp_path}:{tmp_path}:ro" in billing["host_config"]["Binds"]


def test_with_docker_rabbitmq_uses_the_image_of_the_compose_file_and_a_fixed_port():
    fake_engine = FakeEngine()
    nodes.rabbitmq(Docker(fake_engine), consumer_timeout=4.0)
    [rabbitmq] = fake_engine.ran
    assert f"image: {rabbitmq['image']}\n" in (ROOT / "docker-compose.yml").read_text()
    [port] = rabbitmq["host_config"]["PortBindings"]["5672/tcp"]
    assert (port["HostIp"], port["HostPort"].isdigit()) == ("127.0.0.1", True)
    assert "-rabbit consumer_timeout 4000" in rabbitmq["environment"]["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"]


def test_without_docker_the_nodes_run_on_this_machine(monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    assert isinstance(find(tmp_path), Machine)
