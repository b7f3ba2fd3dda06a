"""`overlays/small` without its operators: plain pods under their names replace PostgreSQL and RabbitMQ."""

import json
import shutil

from support import manifests
from support.cluster import images
from support.cluster.workload import restricted_pod

POSTGRESQL = """
install -m 600 /given/key /tmp/key
if [ ! -e /tmp/data ]; then
  initdb -D /tmp/data -U postgres --pwfile=/given/password --auth-local=trust --auth-host=scram-sha-256 -E UTF8 -N
  echo 'hostssl all all all scram-sha-256' >>/tmp/data/pg_hba.conf
  postgres --single -D /tmp/data postgres </given/roles
fi
exec postgres -D /tmp/data -h '*' -k /tmp -N 320 --ssl=on --ssl_cert_file=/given/cert --ssl_key_file=/tmp/key
"""
RABBITMQ = """
install -m 600 /given/cookie /tmp/.erlang.cookie
echo 'default_queue_type = quorum' >/tmp/rabbitmq.conf
export HOME=/tmp RABBITMQ_USE_LONGNAME=true RABBITMQ_NODENAME=rabbit@$HOSTNAME.punctual-rabbitmq-nodes.punctual
export RABBITMQ_CONFIG_FILE=/tmp/rabbitmq.conf RABBITMQ_MNESIA_BASE=/tmp/data RABBITMQ_LOG_BASE=/tmp RABBITMQ_LOGS=-
until getent hosts $HOSTNAME.punctual-rabbitmq-nodes.punctual; do sleep 1; done
RABBITMQ_ENABLED_PLUGINS_FILE=/tmp/plugins exec rabbitmq-server
"""


def _object(kind, name, **fields):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def _server(service, host, port, script):
    volumes = [{"name": "tmp", "emptyDir": {}}, {"name": "given", "secret": {"secretName": "stores"}}]
    names = {"hostname": host, "subdomain": f"{service}-nodes"}
    selector = {"selector": {"test": host}}
    yield restricted_pod(host, "postgres:17", ["bash", "-ec", script], volumes=volumes, **names)
    yield _object("Service", service, spec=selector | {"ports": [{"port": port}]})
    yield _object(
        "Service", f"{service}-nodes", spec=selector | {"clusterIP": "None", "publishNotReadyAddresses": True}
    )


def stores(node):
    """Return the objects that the operators would create."""
    statements = []
    for user in ("owner", "web", "beat", "worker"):
        password = manifests.secret(f"punctual-postgresql-{user}")["password"]
        statements.append(f"CREATE ROLE punctual_{user} LOGIN PASSWORD '{password}'\n")
    given = {
        "password": "superuser-password",
        "cookie": "erlang-cookie",
        "cert": (node.state / "cert.pem").read_text(),
        "key": (node.state / "key.pem").read_text(),
        "roles": "".join(statements) + "CREATE DATABASE punctual OWNER punctual_owner\n",
    }
    return [
        _object("Secret", "stores", stringData=given),
        _object("Secret", "punctual-postgresql-ca", stringData={"ca.crt": given["cert"]}),
        _object("Secret", "punctual-postgresql-superuser", stringData={"password": given["password"]}),
        _object("Secret", "punctual-rabbitmq-erlang-cookie", stringData={".erlang.cookie": given["cookie"]}),
        *_server("punctual-postgresql-rw", "postgresql", 5432, POSTGRESQL),
        *_server("punctual-rabbitmq", "punctual-rabbitmq-server-0", 5672, RABBITMQ),
    ]


def write(folder, source, tag, components=()):
    """Write an overlay on top of a checkout's `small`, with CPU requests that fit two cores. Return its path."""
    shutil.copytree(source / "deploy", folder)
    with (folder / "kubernetes/base/settings.env").open("a") as file:
        file.write("PUNCTUAL_HTTP_ALLOW_PRIVATE=on\n")
    delete = {"$patch": "delete", "kind": "any", "metadata": {"name": "any"}}
    shrink = [{"op": "replace", "path": "/spec/template/spec/containers/0/resources/requests/cpu", "value": "50m"}]
    kustomization = {
        "resources": ["../small"],
        "components": [f"../../{name}" for name in components],
        "images": [{"name": "ghcr.io/example/punctual", "newName": images.REPOSITORY, "newTag": tag}],
        "replicas": [{"name": "punctual-worker", "count": 2}],
        "patches": [
            {"target": {"kind": "|".join(manifests.CUSTOM_KINDS)}, "patch": json.dumps(delete)},
            {"target": {"kind": "Deployment"}, "patch": json.dumps(shrink)},
        ],
    }
    overlay = folder / "kubernetes/overlays/node"
    overlay.mkdir()
    (overlay / "kustomization.yaml").write_text(json.dumps(kustomization))
    return overlay
