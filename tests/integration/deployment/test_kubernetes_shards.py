"""The component for a second shard. The other tests of the manifests cover its overlay too."""

import pytest
from sqlalchemy import make_url
from support.manifests import BUILT, environment, find, pods, secret

CLUSTERS = ("punctual-postgresql", "punctual-postgresql-shard1")


def labels_of(name):
    if name in CLUSTERS:
        return {"cnpg.io/cluster": name}
    return find("shards", "Deployment", name)["spec"]["template"]["metadata"]["labels"]


def selects(selector, labels):
    has_values = all(labels.get(each["key"]) in each["values"] for each in selector.get("matchExpressions", ()))
    return has_values and selector.get("matchLabels", {}).items() <= labels.items()


def selecting(kind, field, labels):
    return [each for each in BUILT["shards"] if each["kind"] == kind and selects(each["spec"][field], labels)]


def may_use_postgresql(own, direction, peers, other):
    for policy in selecting("NetworkPolicy", "podSelector", own):
        for rule in policy["spec"].get(direction, ()):
            selectors = [peer["podSelector"] for peer in rule.get(peers, ()) if "podSelector" in peer]
            if {"port": 5432} in rule.get("ports", ()) and any(selects(each, other) for each in selectors):
                return True
    return False


@pytest.mark.parametrize("process", ["beat", "worker"])
def test_a_process_of_shard_1_differs_only_in_its_number_and_has_its_own_selectors(process):
    first, second = (pods("shards")[f"punctual-{process}{suffix}"] for suffix in ("", "-shard1"))
    assert environment(second["containers"][0]) == environment(first["containers"][0]) | {"PUNCTUAL_SHARD": "1"}
    assert second.get("tolerations") == first.get("tolerations")
    labels = labels_of(f"punctual-{process}-shard1")
    for kind in ("Deployment", "PodDisruptionBudget", "PodMonitor"):
        assert len(selecting(kind, "selector", labels)) == 1, kind
    policies = selecting("NetworkPolicy", "podSelector", labels)
    assert policies == selecting("NetworkPolicy", "podSelector", labels_of(f"punctual-{process}"))


def test_the_workers_of_shard_1_are_scaled_by_their_own_queues():
    spec = find("shards", "ScaledObject", "punctual-worker-shard1")["spec"]
    assert spec["scaleTargetRef"] == {"name": "punctual-worker-shard1"}
    first = find("shards", "ScaledObject", "punctual-worker")["spec"]
    assert queues_of(spec) == [f"shard1.{queue}" for queue in queues_of(first)]


def queues_of(scaler):
    return [each["metadata"]["queueName"] for each in scaler["triggers"][:2]]


@pytest.mark.parametrize("cluster", CLUSTERS)
def test_all_processes_and_both_clusters_can_connect_to_a_cluster(cluster):
    names = (*CLUSTERS, *(f"punctual-{name}" for name in ("web", "beat", "worker", "beat-shard1", "worker-shard1")))
    split = find("shards", "CronJob", "punctual-split")["spec"]["jobTemplate"]["spec"]["template"]
    for client in (*map(labels_of, names), split["metadata"]["labels"]):
        assert may_use_postgresql(client, "egress", "to", labels_of(cluster)), client
        assert may_use_postgresql(labels_of(cluster), "ingress", "from", client), client
    assert not may_use_postgresql(labels_of(cluster), "ingress", "from", labels_of("punctual-flower"))


def test_the_secrets_name_both_clusters_and_both_are_backed_up():
    hosts = [f"{name}-rw" for name in CLUSTERS]
    for name in ("web", "beat", "worker", "release"):
        first, second = (make_url(secret(f"punctual-{name}")[key]) for key in ("DATABASE_URL", "PUNCTUAL_SHARD_URLS"))
        assert second == first.set(host=hosts[1])
    links = [make_url(url) for url in secret("punctual-release")["PUNCTUAL_SHARD_LINK_URLS"].split()]
    assert [(url.username, url.host) for url in links] == [("punctual_link", host) for host in hosts]
    backups = [each["spec"]["cluster"]["name"] for each in BUILT["shards"] if each["kind"] == "ScheduledBackup"]
    assert backups == list(CLUSTERS)
    assert find("shards", "Cluster", CLUSTERS[1])["spec"]["plugins"][0]["isWALArchiver"]


def test_the_split_starts_only_by_hand_and_its_preparation_replaces_no_process():
    spec = find("shards", "CronJob", "punctual-split")["spec"]
    assert spec["suspend"]
    _, split = spec["jobTemplate"]["spec"]["template"]["spec"]["initContainers"]
    assert split["command"][-3:] == ["shards", "split", "--yes"]
    assert "/punctual-backup:" in split["image"]
    early = [each for each in BUILT["shards"] if "punctual/split" in each["metadata"].get("labels", {})]
    assert {each["kind"] for each in early} == {"Cluster", "CronJob", "NetworkPolicy"}
