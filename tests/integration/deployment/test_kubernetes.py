"""The manifests for Kubernetes: built by kustomize, and compared with schemas, the code and the Compose file."""

import base64
import re
import shlex
import subprocess
import threading
from pathlib import Path

import jsonschema
import kubernetes_validate
import pytest
import yaml
from support import composition
from support.manifests import (
    BUILT,
    CUSTOM_KINDS,
    KUSTOMIZE,
    OVERLAYS,
    PROCESSES,
    ROOT,
    build,
    copy_overlay,
    environment,
    find,
    for_each_overlay,
    make_secrets,
    own_containers,
    schema_of,
    secret,
    secret_keys,
    secrets,
    walk,
)

from app.settings import Settings

PROCFILE = dict(re.findall(r"^(\w+): (.+)$", (ROOT / "Procfile").read_text(), re.MULTILINE))
VERSIONS = ("1.30", "1.37")
"""Kubernetes versions: the oldest supported one, and the newest for which a schema is available."""

OPERATORS_SECRETS = {
    "punctual-postgresql-ca",
    "punctual-postgresql-superuser",
    "punctual-postgresql-shard1-superuser",
    "punctual-rabbitmq-erlang-cookie",
}
PLACEHOLDER = re.compile(r"\$\{(\w+):-([^}]*)\}")


def test_the_component_drain_signals_the_worker_and_waits_for_its_end(tmp_path):
    file = copy_overlay("small", tmp_path, gateway=False) / "kustomization.yaml"
    file.write_text(file.read_text() + "components: [../../drain]\n")
    pods = {each["metadata"]["name"]: each for each in build(file.parent) if each["kind"] == "Deployment"}
    pod = pods["punctual-worker"]["spec"]["template"]["spec"]
    [worker] = pod["containers"]
    assert pod["terminationGracePeriodSeconds"] > 24 * 3600
    assert worker["livenessProbe"]["terminationGracePeriodSeconds"] < 60, "a hung worker cannot drain"
    annotations = pods["punctual-worker"]["spec"]["template"]["metadata"]["annotations"]
    assert annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"
    pid_file, done = tmp_path / "pid", tmp_path / "done"
    *shell, hook = worker["lifecycle"]["preStop"]["exec"]["command"]
    hook = hook.replace(worker["args"][0].removeprefix("--pidfile="), str(pid_file))
    script = f"trap 'sleep 0.3; touch {done}; exit' USR2; echo $$ >{pid_file}; echo; while :; do sleep 0.1; done"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        threading.Thread(target=process.wait).start()
        try:
            subprocess.run([*shell, hook], check=True, timeout=60)
        finally:
            process.kill()
    assert done.exists()


def test_the_component_queue_adds_workers_that_only_their_own_budget_selects(tmp_path):
    file = copy_overlay("small", tmp_path, gateway=False) / "kustomization.yaml"
    file.write_text(file.read_text() + "components: [../../queue]\n")
    objects = build(file.parent)
    deployment, budget = (each for each in objects if each not in BUILT["small"])
    pod = deployment["spec"]["template"]
    assert pod["spec"]["containers"][0]["command"][-1] == "--queues=reports"
    labels = pod["metadata"]["labels"]
    budgets = [each for each in objects if each["kind"] == "PodDisruptionBudget"]
    assert [each for each in budgets if each["spec"]["selector"]["matchLabels"].items() <= labels.items()] == [budget]
    for part in walk(objects):  # the network and Prometheus treat them as workers
        if "worker" in part.get("values", ()):
            assert labels["app.kubernetes.io/component"] in part["values"]


@pytest.mark.parametrize(
    ("path", "old", "new"),
    [
        ("kubernetes/overlays/small/kustomization.yaml", "newTag: ", "newTag: next-"),
        ("permissions/postgresql.sql", "BEGIN;", "BEGIN ;"),
        ("permissions/rabbitmq.sh", "\n", "\n\n"),
        ("permissions/redis.sh", "\n", "\n\n"),
        ("permissions/users.acl", "\n", "\n\n"),
    ],
)
def test_with_unique_jobs_a_changed_job_has_another_name(tmp_path, path, old, new):
    file = copy_overlay("small", tmp_path, gateway=False) / "kustomization.yaml"
    file.write_text(file.read_text() + "components: [../../unique-jobs]\n")

    def jobs():
        objects = yaml.safe_load_all(subprocess.check_output([KUSTOMIZE, "build", file.parent]))
        return {each["metadata"]["name"]: each["spec"] for each in objects if each["kind"] == "Job"}

    before = jobs()
    (tmp_path / path).write_text((tmp_path / path).read_text().replace(old, new))
    after = jobs()
    assert after != before
    assert all(after[name] == before[name] for name in after.keys() & before.keys())


@pytest.mark.parametrize("script", ["postgresql.sql", "rabbitmq.sh", "redis.sh", "users.acl"])
def test_an_overlay_replaces_a_permissions_file_in_the_released_config_map(tmp_path, script):
    file = copy_overlay("small", tmp_path, gateway=False) / "kustomization.yaml"
    (file.parent / script).write_text("replaced")
    generator = f"configMapGenerator: [{{name: punctual-permissions, behavior: merge, files: [{script}]}}]\n"
    file.write_text(file.read_text() + generator)
    objects = build(file.parent)
    contents = [each["data"].get(script) for each in objects if each["kind"] == "ConfigMap"]
    assert set(contents) == {"replaced", None}


def test_temporary_files_of_a_run_cannot_evict_its_worker():
    pod, container = own_containers("small")["worker"]
    assert {"name": "tmp", "emptyDir": {}} in pod["volumes"]
    assert "ephemeral-storage" in container["resources"]["requests"].keys() - container["resources"]["limits"].keys()


def test_the_gateway_api_replaces_ingress_nginx_and_hides_the_metrics(tmp_path):
    objects = build(copy_overlay("small", tmp_path, gateway=True))
    assert "nginx" not in str(objects)
    [route] = [each["spec"] for each in objects if each["kind"] == "HTTPRoute"]
    jsonschema.validate(route, schema_of(CUSTOM_KINDS["HTTPRoute"]["spec"]))
    [port] = find("small", "Service", "punctual-web")["spec"]["ports"]
    backends = {rule["matches"][0]["path"]["value"]: rule.get("backendRefs") for rule in route["rules"]}
    assert backends == {"/metrics": None, "/": [{"name": "punctual-web", "port": port["port"]}]}


def test_the_sign_in_component_gives_only_web_its_secret_and_access_to_the_provider(tmp_path):
    file = copy_overlay("small", tmp_path, gateway=False) / "kustomization.yaml"
    file.write_text(file.read_text() + "components: [../../sign-in]\n")
    web, policy = (each for each in build(file.parent) if each not in BUILT["small"])
    kubernetes_validate.validate(policy, VERSIONS[0], strict=True)
    pod = web["spec"]["template"]
    assert {"secretRef": {"name": "punctual-sign-in"}} in pod["spec"]["containers"][0]["envFrom"]
    assert policy["metadata"]["namespace"] == web["metadata"]["namespace"]
    assert policy["spec"]["podSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()


@pytest.mark.parametrize("version", VERSIONS)
def test_each_manifest_is_valid_for_kubernetes(version):
    objects = list(secrets().values())
    for name in OVERLAYS:
        objects += [each for each in BUILT[name] if each["kind"] not in CUSTOM_KINDS and each not in objects]
    assert len(objects) > 40
    for each in objects:
        kubernetes_validate.validate(each, version, strict=True)


@for_each_overlay
def test_each_custom_resource_has_only_known_fields(overlay):
    custom_resources = [each for each in BUILT[overlay] if each["kind"] in CUSTOM_KINDS]
    assert len(custom_resources) > 5
    for each in custom_resources:
        custom_kind = CUSTOM_KINDS[each["kind"]]
        assert each["apiVersion"] == custom_kind["apiVersion"]
        jsonschema.validate(each["spec"], schema_of(custom_kind["spec"]))


@for_each_overlay
def test_all_objects_except_machines_are_in_one_namespace(overlay):
    namespaces = {each["kind"]: each["metadata"].get("namespace") for each in BUILT[overlay]}
    cluster_wide = {"Namespace", "NodePool", "EC2NodeClass"}
    assert {space for kind, space in namespaces.items() if kind not in cluster_wide} == {"punctual"}
    assert {space for kind, space in namespaces.items() if kind in cluster_wide} == {None}


@pytest.mark.parametrize("process", PROCFILE)
@for_each_overlay
def test_each_process_runs_its_line_of_the_procfile_except_for_options(overlay, process):
    _, container = own_containers(overlay)[process]
    line = PLACEHOLDER.sub(r"\2", PROCFILE[process])
    assert _without_options(container["command"]) == _without_options(shlex.split(line))


def _without_options(words):
    return [word for word in words if not re.match(r"--[\w-]+=", word)]


@for_each_overlay
def test_processes_get_only_existing_settings_and_each_is_valid(overlay, tmp_path):
    shared = find(overlay, "ConfigMap", "punctual-settings")["data"]
    for name, (pod, container) in own_containers(overlay).items():
        env = shared | environment(container)
        env.pop("FLOWER_BASIC_AUTH", None)  # a setting of Flower itself
        if "PUNCTUAL_SESSION_KEY" in env:
            env["PUNCTUAL_SESSION_KEY"] = secret(f"punctual-{name}")["PUNCTUAL_SESSION_KEY"]
        for setting, path in list(env.items()):
            if setting.endswith("_FILE"):
                env[setting] = str(tmp_path / name / setting)
                Path(env[setting]).parent.mkdir(exist_ok=True)
                Path(env[setting]).write_text(_file(pod, container, path))
        assert {setting.removesuffix("_FILE") for setting in env} <= {*Settings.model_fields, "PUNCTUAL_SESSION_KEY"}
        settings = Settings.read(env)
        assert not settings.PUNCTUAL_FAIL_POINT
        assert settings.PUNCTUAL_SMTP_URL is None  # an empty value in .env does not set it
        if name in ("web", "beat", "worker"):
            assert f"//punctual_{name}:" in settings.DATABASE_URL.get_secret_value()


def _file(pod, container, path):
    """Return the content of a file that a process reads from a mounted volume."""
    folder, _, key = path.rpartition("/")
    mounted = next(each["name"] for each in container["volumeMounts"] if each["mountPath"] == folder)
    volume = next(each["secret"] for each in pod["volumes"] if each["name"] == mounted)
    assert key in {each["path"] for each in volume.get("items", [{"path": key}])}
    return secret(volume["secretName"])[key]


def test_each_secret_in_the_manifests_is_created_or_documented():
    secrets_ = {name: secret(name) for name in secrets()}
    page = (ROOT / "docs/guides/operating/kustomize.md").read_text()
    for overlay in OVERLAYS:
        for name, key in secret_keys(overlay):
            if name in secrets_:
                assert key is None or key in secrets_[name], (name, key)
            else:
                assert name in OPERATORS_SECRETS or f"`{name}`" in page, name


def test_a_password_that_is_not_valid_in_a_url_is_rejected():
    result = make_secrets(WEB_PASSWORD="a@b")
    assert result.returncode == 1
    assert "WEB_PASSWORD: must contain only" in result.stderr


@for_each_overlay
def test_each_config_map_in_the_manifests_exists_with_the_keys_that_are_read(overlay):
    maps = {each["metadata"]["name"]: each["data"] for each in BUILT[overlay] if each["kind"] == "ConfigMap"}
    named = [part["configMap"] for each in BUILT[overlay] for part in walk(each) if "configMap" in part]
    named += [part["configMapRef"] for each in BUILT[overlay] for part in walk(each) if "configMapRef" in part]
    assert {each["name"] for each in named} == maps.keys()
    for each in named:
        assert {item["key"] for item in each.get("items", ())} <= maps[each["name"]].keys()


@pytest.mark.parametrize("process", PROCESSES)
def test_each_probe_uses_an_endpoint_that_needs_no_key(process):
    from web import main  # noqa: PLC0415 - they read settings, which must be set first
    from web.access import auth  # noqa: PLC0415 - they read settings, which must be set first

    _, container = own_containers("small")[process]
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    assert {"startupProbe", "livenessProbe", "readinessProbe"} <= container.keys()
    http_probes = [
        container[name]["httpGet"] for name in container if name.endswith("Probe") and "httpGet" in container[name]
    ]
    assert {each["port"] for each in http_probes} <= ports.keys()
    paths = {each["path"] for each in http_probes}
    if process == "web":
        router = main.app.url_map.bind("")
        assert (
            {router.match(path.partition("?")[0])[0] for path in paths}
            == {"health.process", "health.stores"}
            <= auth.PUBLIC.keys()
        )
    else:
        assert paths == ({"/healthcheck"} if process == "flower" else {"/healthz", "/readyz"})


@for_each_overlay
def test_each_container_port_is_the_port_of_the_process(overlay):
    defaults = {name: field.default for name, field in Settings.model_fields.items()}
    for process, setting in {"web": "PORT", "beat": "PUNCTUAL_METRICS_PORT", "worker": "PUNCTUAL_METRICS_PORT"}.items():
        _, container = own_containers(overlay)[process]
        env = defaults | environment(container)
        assert [each["containerPort"] for each in container["ports"]] == [int(env[setting])]
        assert env["HOST"] == "0.0.0.0"
    _, flower = own_containers(overlay)["flower"]
    assert f"--port={flower['ports'][0]['containerPort']}" in flower["command"]


@for_each_overlay
def test_the_probes_are_those_of_the_compose_file(overlay):
    compose = composition.PRODUCTION["services"]
    for process, service in {"web": "web1", "beat": "beat", "worker": "worker"}.items():
        _, container = own_containers(overlay)[process]
        assert compose[service]["healthcheck"]["test"][-1].endswith(container["readinessProbe"]["httpGet"]["path"])


@for_each_overlay
def test_the_objects_that_an_upgrade_applies_first_need_no_others(overlay):
    first = [each for each in BUILT[overlay] if each["metadata"].get("labels", {}).get("punctual/first") == "true"]
    names = {(each["kind"], each["metadata"]["name"]) for each in first}
    assert {name for kind, name in names if kind == "Job"} == {"punctual-release", "punctual-broker-users"}
    for job in (each for each in first if each["kind"] == "Job"):
        for part in walk(job):
            named = part.get("configMap") or part.get("configMapRef")
            assert named is None or ("ConfigMap", named["name"]) in names
        assert ("ServiceAccount", job["spec"]["template"]["spec"]["serviceAccountName"]) in names


def test_while_a_password_is_replaced_the_process_uses_its_second_user():
    result = make_secrets(WEB_USER="punctual_web_second", WEB_PASSWORD="new", WEB_PASSWORD_SECOND="new")
    secret_values = {
        each["metadata"]["name"]: {key: base64.b64decode(value).decode() for key, value in each["data"].items()}
        for each in yaml.safe_load_all(result.stdout)
    }
    assert "//punctual_web_second:new@" in secret_values["punctual-web"]["DATABASE_URL"]
    assert "//punctual_web_second:new@" in secret_values["punctual-web"]["BROKER_URL"]
    assert "//punctual_web:new@" in secret_values["punctual-web"]["REDIS_URL"]
    assert secret_values["punctual-second-passwords"]["WEB_PASSWORD_SECOND"] == "new"
    assert secret_values.keys() == secrets().keys() - {"punctual-postgresql-web", "punctual-link"}


@pytest.mark.parametrize("name", ["PUNCTUAL_SESSION_KEY", "SECRET_KEY"])
def test_the_secret_of_web_has_the_new_name_of_the_session_key_only_if_env_has_it(name):
    result = make_secrets(**{"PUNCTUAL_SESSION_KEY": "", name: "new", f"{name}_FALLBACK": "old"})
    data = next(yaml.safe_load_all(result.stdout))["data"]
    assert (data[name], data["SECRET_KEY"], data["SECRET_KEY_FALLBACK"]) == ("bmV3", "bmV3", "b2xk")
    assert ("PUNCTUAL_SESSION_KEY" in data) == (name == "PUNCTUAL_SESSION_KEY")


@for_each_overlay
@pytest.mark.parametrize("namespace", [None, "staging"])
def test_keda_reads_the_metrics_of_the_overlays_namespace(overlay, namespace, tmp_path):
    file = copy_overlay(overlay, tmp_path, gateway=False) / "kustomization.yaml"
    if namespace:
        file.write_text(file.read_text() + f"namespace: {namespace}\n")
    queries = [part["query"] for part in walk(build(file.parent)) if "serverAddress" in part]
    assert len(queries) >= 3
    for query in queries:
        assert f'{{namespace="{namespace or "punctual"}",queue="default"}}' in query
