"""Builds images on the node's base layer of Debian's packages, because the node reaches no registry."""

import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support.stores import ROOT

REPOSITORY = "localhost/punctual"
PATH = "PATH=/opt/venv/bin:/usr/lib/postgresql/17/bin:/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin"


class Archive:
    """An OCI image layout in a folder."""

    def __init__(self, folder, base):
        self.folder = folder
        (folder / "blobs/sha256").mkdir(parents=True)
        self.base = self.add_file("layer.v1.tar", base)
        self.manifests = []

    def add_file(self, kind, path):
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        blob = self.folder / "blobs/sha256" / digest
        if not blob.exists():
            os.link(path, blob)
        size = path.stat().st_size
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": size}

    def add_json(self, kind, content):
        path = self.folder / "new.json"
        path.unlink(missing_ok=True)
        path.write_text(json.dumps(content))
        return self.add_file(kind, path)

    def add_image(self, name, config, *own_layers):
        layers = [self.base, *own_layers]
        image = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]},
        }
        manifest = {"schemaVersion": 2, "config": self.add_json("config.v1+json", image), "layers": layers}
        described = self.add_json("manifest.v1+json", manifest)
        self.manifests.append(described | {"annotations": {"io.containerd.image.name": name}})


@contextmanager
def importing(node):
    with tempfile.TemporaryDirectory(dir=node.folder) as name:
        archive = Archive(Path(name), node.folder / "base.tar")
        yield archive
        Path(name, "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
        Path(name, "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": archive.manifests}))
        line = 'tar -C "$0" -c oci-layout index.json blobs | ctr -n k8s.io images import -'
        node.cluster("default").run("sh", "-c", line, name)


def add_stores(archive):
    """Add stand-ins under the names of the official images that the manifests use."""
    archive.add_image("localhost/pause:1", {"Env": [PATH], "Cmd": ["catatonit", "-P"]})
    manifests = "".join(path.read_text() for path in (ROOT / "deploy").rglob("*.yaml"))
    commands = {"postgres": "postgres", "redis": "redis-server", "rabbitmq": "rabbitmq-server"}
    env = [PATH, "LANG=C.UTF-8", "HOME=/var/lib/rabbitmq", "RABBITMQ_LOGS=-"]
    for name, tag in set(re.findall(r"image: (postgres|redis|rabbitmq):(\S+)", manifests)):
        config = {"Env": env, "Entrypoint": ["docker-entrypoint.sh"], "Cmd": [commands[name]]}
        archive.add_image(f"docker.io/library/{name}:{tag}", config)


def add_punctual(archive, node, source, *tags):
    """Add the files that the Dockerfile of a checkout copies."""
    debian = node.folder / "debian"
    with tempfile.TemporaryDirectory(dir=debian / "tmp") as name:
        code = Path(name, "srv/punctual")
        code.mkdir(parents=True)
        for path in re.findall(r"^COPY ([\w.]+) ", (source / "Dockerfile").read_text(), re.MULTILINE):
            copy = shutil.copytree if (source / path).is_dir() else shutil.copy
            copy(source / path, code / path)
        inside = f"/{code.relative_to(debian)}"
        subprocess.run(["chroot", debian, "/usr/bin/python3", "-Im", "compileall", "-q", inside], check=True)
        subprocess.run(["tar", "-C", name, "-cf", f"{name}/code.tar", "srv"], check=True)
        layer = archive.add_file("layer.v1.tar", Path(name, "code.tar"))
    env = [PATH, "LANG=C.UTF-8", "PYTHONUNBUFFERED=1", "HOST=0.0.0.0"]
    for tag in tags:
        archive.add_image(f"{REPOSITORY}:{tag}", {"Env": env, "WorkingDir": "/srv/punctual", "User": "10001"}, layer)
