"""The overlays on a real kube-apiserver. It has no nodes or operators, and accepts any fields in their resources."""

import json
import secrets
import subprocess
from functools import partial

import pytest
from support.manifests import CUSTOM_KINDS, copy_overlay, for_each_overlay, make_secrets
from support.ports import free_port
from support.stores import fetched

from deploy.server.supervisor import Program
from drill import programs, servers

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]

GO_SETTINGS = {"GOGC": "400"}
"""Makes these programs collect garbage less often."""


def definition(kind):
    group, version = CUSTOM_KINDS[kind]["apiVersion"].split("/")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{kind.lower()}s.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": group,
            "scope": "Cluster" if "karpenter" in group else "Namespaced",
            "names": {"kind": kind, "plural": f"{kind.lower()}s"},
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }


def serve(folder, package, command, is_ready):
    name, *options = command.split()
    argv = [str(fetched(programs.conda, package) / name), *options]
    program = Program(name=name, argv=argv, cwd=folder, env=GO_SETTINGS, log=folder / f"{name}.log")
    return servers.running(servers.Store(program, is_ready))


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory):
    folder, token = tmp_path_factory.mktemp("kubernetes"), secrets.token_hex()
    port, etcd_port = free_port(), free_port()
    (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", folder / "key"], check=True, capture_output=True)
    client = [fetched(programs.conda, "kubernetes-client=1.34") / "kubectl", f"--server=https://127.0.0.1:{port}"]
    client += [f"--token={token}", f"--certificate-authority={folder}/apiserver.crt"]

    def run(*words, stdin="", check=True):
        env = GO_SETTINGS | {"HOME": str(folder)}
        result = subprocess.run([*client, *words], input=stdin, env=env, capture_output=True, text=True, check=False)
        assert not (check and result.returncode), result.stderr
        return result.stdout

    url = f"http://127.0.0.1:{etcd_port}"
    etcd = f"etcd --listen-client-urls={url} --advertise-client-urls={url}"
    etcd += f" --listen-peer-urls=http://127.0.0.1:{free_port()}"
    server = f"""
        kube-apiserver --etcd-servers={url} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port}
        --endpoint-reconciler-type=none --cert-dir=. --token-auth-file=tokens --service-account-issuer=https://localhost
        --service-account-key-file=key --service-account-signing-key-file=key
    """
    with (
        serve(folder, "etcd", etcd, partial(servers.is_listening, etcd_port)),
        serve(
            folder,
            "kubernetes-server=1.34",
            server,
            lambda: servers.is_listening(port) and run("get", "--raw=/readyz", check=False) == "ok",
        ),
    ):
        run("apply", "-f-", stdin="".join(json.dumps(definition(kind)) for kind in CUSTOM_KINDS))
        run("wait", "--for=condition=established", "crd", "--all")
        yield run


@for_each_overlay
@pytest.mark.parametrize("gateway", [False, True], ids=["ingress", "gateway"])
def test_an_overlay_is_applied_again_after_a_setting_has_changed(kubectl, overlay, gateway, tmp_path):
    folder, base = copy_overlay(overlay, tmp_path, gateway=gateway), tmp_path / "kubernetes/base"
    kubectl("delete", "jobs", "--all", "-npunctual")  # as for an upgrade, because the overlays have different jobs
    kubectl("apply", "-f", base / "namespace.yaml")
    kubectl("apply", "--server-side", "-f-", stdin=make_secrets().stdout)
    generations = []
    for line in ("", "PUNCTUAL_MAX_BODY=100000\n"):
        (base / "settings.env").write_text((base / "settings.env").read_text() + line)
        kubectl("apply", "--warnings-as-errors", "-k", folder)  # a pod that is not `restricted` causes a warning
        generations.append(kubectl("get", "-npunctual", "deploy/punctual-beat", "-ojsonpath={.metadata.generation}"))
    assert generations[0] != generations[1], "the pods must restart with the new setting"
