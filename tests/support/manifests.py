"""The manifests of deploy/kubernetes for tests: the objects of each overlay, and functions that find their parts."""

import base64
import os
import re
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest
import yaml

from drill import programs
from support.stores import ROOT, fetched

KUBERNETES = ROOT / "deploy/kubernetes"
OVERLAYS = ("small", "production", "shards")
KUSTOMIZE = shutil.which("kustomize") or fetched(programs.conda, "kustomize=5") / "kustomize"
CUSTOM_KINDS = yaml.safe_load((Path(__file__).parent / "custom_kinds.yaml").read_text())
TYPES = {"int": "integer", "str": "string", "bool": "boolean"}
PROCESSES = ("web", "beat", "worker", "flower")

for_each_overlay = pytest.mark.parametrize("overlay", OVERLAYS)


def build(folder):
    """Return the objects of a kustomization, without the hashes in generated names."""
    text = subprocess.check_output([KUSTOMIZE, "build", folder], text=True)
    return list(yaml.safe_load_all(re.sub(r"(punctual-[\w-]+)-[2456789bcdfghkmt]{10}\b", r"\1", text)))


BUILT = {name: build(KUBERNETES / "overlays" / name) for name in OVERLAYS}


def copy_overlay(overlay, folder, *, gateway):
    """Copy the manifests, and return the folder of an overlay, if wanted with the Gateway API as the docs describe."""
    for name in ("kubernetes", "permissions"):
        shutil.copytree(ROOT / "deploy" / name, folder / name)
    file = folder / "kubernetes/overlays" / overlay / "kustomization.yaml"
    file.write_text(file.read_text() + ("components: [../../gateway]\n" if gateway else ""))
    return file.parent


def schema_of(fields_):
    """Return the JSON Schema for the fields of a custom kind."""
    if fields_ == "any":
        return {}
    if isinstance(fields_, str):
        return {"type": TYPES[fields_]}
    if isinstance(fields_, list):
        return {"type": "array", "items": schema_of(fields_[0])}
    properties = {name: schema_of(each) for name, each in fields_.items()}
    return {"type": "object", "properties": properties, "additionalProperties": False}


def find(overlay, kind, name):
    return next(each for each in BUILT[overlay] if (each["kind"], each["metadata"]["name"]) == (kind, name))


def pods(overlay):
    """Return the specifications of all pods, by the name of the object that creates them."""
    return {
        each["metadata"]["name"]: each["spec"]["template"]["spec"]
        for each in BUILT[overlay]
        if each["kind"] in ("Deployment", "StatefulSet", "Job")
    }


def containers(overlay):
    """Return all containers with their pods, by the name of the container."""
    return {
        each["name"]: (pod, each)
        for pod in pods(overlay).values()
        for each in [*pod.get("initContainers", ()), *pod["containers"]]
    }


def own_containers(overlay):
    return {name: container for name, container in containers(overlay).items() if "/punctual:" in container[1]["image"]}


def environment(container):
    return {each["name"]: each.get("value") for each in container["env"]}


def walk(value):
    """Yield all mappings within a manifest."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from walk(each)


def named_secrets(overlay):
    """Return the names of the Secrets that the manifests of an overlay use."""
    return {name for name, _ in secret_keys(overlay)}


def secret_keys(overlay):
    """Yield each Secret that the manifests use with each key that they read, or with None if they read all keys."""
    for part in (part for each in BUILT[overlay] for part in walk(each)):
        if "secretName" in part:
            keys = [item["key"] for item in part.get("items", ())] or [None]
            yield from ((part["secretName"], key) for key in keys)
        for field in ("secretKeyRef", "passwordSecret", "accessKeyId", "secretAccessKey", "secret", "secretRef"):
            if isinstance(part.get(field), dict) and "name" in part[field]:
                yield part[field]["name"], part[field].get("key")
        for each in part.get("secretTargetRef", ()):
            yield each["name"], each["key"]


@cache
def secrets():
    """Return the Secrets that secrets.sh creates, by name.

    Each value in .env is the name of its variable in lower case.
    """
    result = make_secrets(LINK_PASSWORD="link-password")
    assert result.returncode == 0, result.stderr
    return {each["metadata"]["name"]: each for each in yaml.safe_load_all(result.stdout)}


def make_secrets(**changed):
    example = (ROOT / ".env.example").read_text()
    env = {name: name.lower().replace("_", "-") for name in re.findall(r"^(\w+)=$", example, re.MULTILINE)}
    env |= {name: 4 * value for name, value in env.items() if name.endswith("_KEY")}  # keys have a minimum length
    return subprocess.run(
        ["sh", KUBERNETES / "secrets.sh"],
        env={"PATH": os.environ["PATH"]} | env | changed,
        check=False,
        capture_output=True,
        text=True,
    )


def secret(name):
    """Return the content of a Secret by key."""
    return {key: base64.b64decode(value).decode() for key, value in secrets()[name]["data"].items()}
