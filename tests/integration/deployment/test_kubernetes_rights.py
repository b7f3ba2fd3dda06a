"""Restrictions in the manifests for Kubernetes: permissions, network access, and numbers of pods."""

import re
import subprocess
from ipaddress import ip_address, ip_network

import pytest
import yaml
from support.manifests import (
    BUILT,
    KUBERNETES,
    PROCESSES,
    ROOT,
    containers,
    environment,
    find,
    for_each_overlay,
    own_containers,
    pods,
    secret,
    walk,
)


@for_each_overlay
def test_each_pod_meets_the_restricted_standard_of_its_namespace(overlay):
    labels = find(overlay, "Namespace", "punctual")["metadata"]["labels"]
    assert labels["pod-security.kubernetes.io/enforce"] == "restricted"
    accounts = {each["metadata"]["name"]: each for each in BUILT[overlay] if each["kind"] == "ServiceAccount"}
    for name, pod in pods(overlay).items():
        assert pod["securityContext"]["runAsNonRoot"], name
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert pod["automountServiceAccountToken"] is False, name
        assert accounts[pod["serviceAccountName"]]["automountServiceAccountToken"] is False, name
        assert pod["enableServiceLinks"] is False, name  # they would set PUNCTUAL_WEB_PORT, which is not a setting
        assert not {"hostNetwork", "hostPID", "hostIPC"} & pod.keys()
        assert not [each for each in pod["volumes"] if "hostPath" in each]
    for name, (_, container) in containers(overlay).items():
        assert container["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }, name
        assert {"cpu", "memory"} <= container["resources"]["requests"].keys(), name
        assert "memory" in container["resources"]["limits"], name


def test_our_pods_run_as_the_user_of_the_image():
    user = re.search(r"^USER (\d+):(\d+)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE).groups()
    for pod, _ in own_containers("small").values():
        context = pod["securityContext"]
        assert (str(context["runAsUser"]), str(context["runAsGroup"])) == user


@for_each_overlay
def test_a_worker_can_stop_within_the_time_of_a_spot_notice(overlay):
    pod, container = own_containers(overlay)["worker"]
    grace = int(environment(container)["PUNCTUAL_SHUTDOWN_GRACE"])
    # the notice comes 120 s ahead, but reaches the pod later
    assert grace + 10 <= pod["terminationGracePeriodSeconds"] <= 110


@for_each_overlay
def test_the_maximum_number_of_workers_fits_the_connection_limits_of_postgresql(overlay):
    _, container = own_containers(overlay)["worker"]
    [loops] = [int(each["value"]) for each in container["env"] if each["name"] == "PUNCTUAL_ASYNC_PROCESSES"]
    scaled = find(overlay, "ScaledObject", "punctual-worker")["spec"]
    assert scaled["minReplicaCount"] <= scaled["fallback"]["replicas"] <= scaled["maxReplicaCount"]
    spec = find(overlay, "Cluster", "punctual-postgresql")["spec"]
    limits = {role["name"]: role["connectionLimit"] for role in spec["managed"]["roles"]}
    surge = 1.25  # during an upgrade, pods of two releases run at the same time
    assert limits["punctual_worker"] >= scaled["maxReplicaCount"] * surge * (4 * loops + 4)
    web = find(overlay, "HorizontalPodAutoscaler", "punctual-web")["spec"]["maxReplicas"]
    assert limits["punctual_web"] >= (web + 1) * 2 * 15  # two gunicorn workers, each with its connection pool
    assert limits["punctual_beat"] >= (find(overlay, "Deployment", "punctual-beat")["spec"]["replicas"] + 1) * 15
    # five for the owner, and the connections that PostgreSQL and its operator need
    assert sum(limits.values()) + 5 + 15 <= int(spec["postgresql"]["parameters"]["max_connections"])


def test_the_cluster_has_the_roles_of_the_permissions_file():
    text = (ROOT / "deploy/permissions/postgresql.sql").read_text()
    roles = find("small", "Cluster", "punctual-postgresql")["spec"]["managed"]["roles"]
    owner = find("small", "Cluster", "punctual-postgresql")["spec"]["bootstrap"]["initdb"]["owner"]
    # without the second users, which exist only while a password is replaced, and without the backup user, because the
    # operator makes backups itself
    users = set(re.findall(r"^ +\('(punctual_\w+)', \d+, '\w+', NULL\)", text, re.MULTILINE))
    assert {*(role["name"] for role in roles), owner} == users - {"punctual_backup"}
    assert "LOGIN NOCREATEROLE NOINHERIT" in text
    assert "NOSUPERUSER NOCREATEDB NOREPLICATION NOBYPASSRLS" in text
    # other privileges are off by default
    assert {(role["login"], role["inherit"]) for role in roles} == {(True, False)}


@for_each_overlay
def test_each_selector_matches_pods_and_no_disruption_budget_forbids_all_evictions(overlay):
    labels = [
        each["spec"]["template"]["metadata"]["labels"]
        for each in BUILT[overlay]
        if each["kind"] in ("Deployment", "StatefulSet", "Job")
    ]
    labels += [{"cnpg.io/cluster": "punctual-postgresql"}, {"app.kubernetes.io/name": "punctual-rabbitmq"}]
    selectors = [
        part
        for each in BUILT[overlay]
        if each["kind"] in ("PodDisruptionBudget", "NetworkPolicy", "Service", "PodMonitor")
        for part in walk(each["spec"])
        if "matchLabels" in part and "kubernetes.io/metadata.name" not in part["matchLabels"]
    ]
    assert len(selectors) >= 30
    assert [each for each in selectors if not any(_selects(each, pod) for pod in labels)] == []
    budgets = [each["spec"] for each in BUILT[overlay] if each["kind"] == "PodDisruptionBudget"]
    assert {each["maxUnavailable"] for each in budgets} == {1, "50%"}


def _selects(selector, labels):
    listed = selector.get("matchExpressions", ())
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        labels.get(each["key"]) in each["values"] for each in listed
    )


def _rules(overlay, component, direction):
    """Yield the `egress` or `ingress` rules that apply to a process."""
    labels = {"app.kubernetes.io/name": "punctual", "app.kubernetes.io/component": component}
    for each in BUILT[overlay]:
        if each["kind"] != "NetworkPolicy":
            continue
        selector = {"matchLabels": {}} | each["spec"]["podSelector"]
        if _selects(selector, labels):
            yield from each["spec"].get(direction, ())


@for_each_overlay
def test_only_explicitly_allowed_connections_are_possible(overlay):
    deny = find(overlay, "NetworkPolicy", "deny-all")["spec"]
    assert deny == {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    for each in BUILT[overlay]:
        if each["kind"] == "NetworkPolicy":
            rules = [*each["spec"].get("ingress", ()), *each["spec"].get("egress", ())]
            assert all("ports" in rule or "to" in rule for rule in rules), each["metadata"]["name"]
    opened = {
        process: {port["port"] for rule in _rules(overlay, process, "ingress") for port in rule["ports"]}
        for process in (*PROCESSES, "release")
    }
    assert opened == {"web": {8000}, "beat": {9540}, "worker": {9540}, "flower": set(), "release": set()}


@pytest.mark.parametrize("process", PROCESSES)
@for_each_overlay
def test_a_process_can_connect_exactly_to_the_databases_and_brokers_in_its_urls(overlay, process):
    ports = {port["port"] for rule in _rules(overlay, process, "egress") for port in rule.get("ports", ())}
    keys = secret(f"punctual-{process}")
    named = {
        int(port) for name in keys if name.endswith("_URL") for port in re.findall(r"[\w-]:(\d{4,5})\b", keys[name])
    }
    assert named <= ports
    assert ports == named | {53} | ({6379} if "REDIS_URL" in keys else set())  # the Sentinels name servers on port 6379


@pytest.mark.parametrize(
    "address",
    [
        "10.0.0.1",
        "172.16.3.4",
        "192.168.1.1",
        "100.64.0.1",
        "127.0.0.1",
        "169.254.169.254",
        "168.63.129.16",
        "fd00:ec2::254",
        "::1",
    ],
)
def test_a_target_can_reach_neither_the_cluster_nor_the_metadata_service_of_the_cloud(address):
    assert not _is_reachable(address)


def test_a_target_can_reach_public_addresses():
    assert _is_reachable("93.184.215.14")
    assert _is_reachable("2606:2800:21f:cb07:6820:80da:af6b:8b2c")


def _is_reachable(address):
    ip = ip_address(address)
    blocks = [to["ipBlock"] for rule in _rules("small", "worker", "egress") for to in rule["to"] if "ipBlock" in to]
    assert not [rule for rule in _rules("small", "worker", "egress") if "to" not in rule]
    return any(
        ip in ip_network(block["cidr"]) and not any(ip in ip_network(each) for each in block.get("except", ()))
        for block in blocks
        if ip_network(block["cidr"]).version == ip.version
    )


@for_each_overlay
def test_only_the_web_process_is_reachable_from_outside_but_not_its_metrics(overlay):
    paths = [
        (path["path"], path["pathType"], path["backend"]["service"]["name"], each["metadata"]["annotations"])
        for each in BUILT[overlay]
        if each["kind"] == "Ingress"
        for rule in each["spec"]["rules"]
        for path in rule["http"]["paths"]
    ]
    assert {name for _, _, name, _ in paths} == {"punctual-web"}
    assert [(path, kind) for path, kind, *_ in paths] == [("/", "Prefix"), ("/metrics", "Exact")]
    assert paths[1][3] == {"nginx.ingress.kubernetes.io/whitelist-source-range": "127.0.0.1/32"}
    assert {each["type"] for each in _services(overlay)} == {"ClusterIP"}


def _services(overlay):
    return [{"type": "ClusterIP"} | each["spec"] for each in BUILT[overlay] if each["kind"] == "Service"]


def test_the_ingress_has_the_limits_of_the_gateway():
    template = (ROOT / "deploy/gateway/punctual.conf.template").read_text()
    all_annotations = find("small", "Ingress", "punctual")["metadata"]["annotations"]
    annotations = {name.removeprefix("nginx.ingress.kubernetes.io/"): value for name, value in all_annotations.items()}
    in_seconds = {"proxy-connect-timeout", "proxy-send-timeout", "proxy-read-timeout", "proxy-next-upstream-timeout"}
    names = {"proxy-body-size": "client_max_body_size"}
    for name in (*in_seconds, "proxy-body-size", "proxy-next-upstream", "proxy-next-upstream-tries"):
        directive = names.get(name, name.replace("-", "_"))
        value = annotations[name] + ("s" if name in in_seconds else "")
        assert re.search(rf"^ +{directive} {re.escape(value)};", template, re.MULTILINE), name
    assert f"rate={annotations['limit-rps']}r/s" in template
    assert f"burst={int(annotations['limit-rps']) * int(annotations['limit-burst-multiplier'])} " in template
    assert f"limit_conn connections {annotations['limit-connections']};" in template


def test_prometheus_uses_the_job_names_and_ports_of_the_alerts():
    scrape_configs = yaml.safe_load((ROOT / "deploy/monitoring/prometheus.yml").read_text())["scrape_configs"]
    for each in scrape_configs:
        monitor = find("small", "PodMonitor", each["job_name"])["spec"]["podMetricsEndpoints"][0]
        assert monitor["relabelings"] == [{"targetLabel": "job", "replacement": each["job_name"]}]
        _, container = own_containers("small")[each["job_name"].removeprefix("punctual-")]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        assert ports[monitor["port"]] == each["dns_sd_configs"][0]["port"]


def test_the_alerts_are_generated_from_deploy_monitoring():
    output = subprocess.run(["sh", KUBERNETES / "base/alerts.sh"], check=True, capture_output=True, text=True).stdout
    assert (KUBERNETES / "base/alerts.yaml").read_text() == output, "run alerts.sh again"
    rules = yaml.safe_load((ROOT / "deploy/monitoring/rules.yml").read_text())
    assert find("small", "PrometheusRule", "punctual")["spec"] == rules


def test_production_survives_the_loss_of_a_machine_or_a_zone():
    spec = find("production", "Cluster", "punctual-postgresql")["spec"]
    assert (spec["instances"], spec["postgresql"]["synchronous"]["dataDurability"]) == (3, "required")
    assert find("production", "RabbitmqCluster", "punctual-rabbitmq")["spec"]["replicas"] == 3
    assert find("production", "StatefulSet", "punctual-redis")["spec"]["replicas"] == 3
    assert find("production", "Deployment", "punctual-beat")["spec"]["replicas"] == 3
    for name in ("punctual-beat", "punctual-redis"):
        zones, hosts = pods("production")[name]["topologySpreadConstraints"]
        assert (zones["topologyKey"], zones["whenUnsatisfiable"]) == ("topology.kubernetes.io/zone", "DoNotSchedule")
        assert hosts["topologyKey"] == "kubernetes.io/hostname"


def test_only_workers_run_on_spot_machines():
    pool = find("production", "NodePool", "punctual-spot")["spec"]["template"]["spec"]
    (taint,) = pool["taints"]
    tolerant = {name: pod["tolerations"] for name, pod in pods("production").items() if "tolerations" in pod}
    assert tolerant == {"punctual-worker": [{"key": taint["key"], "operator": "Exists", "effect": taint["effect"]}]}
