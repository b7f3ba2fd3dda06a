#!/bin/sh
# Exits with 0 if PostgreSQL, Redis and RabbitMQ each have three working members, so that this machine may go down.
set -eu
cd "$(dirname "$0")"
. ./variables.sh

standbys=$(on_primary --command "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")
[ "$standbys" = 2 ] || fail "PostgreSQL has $standbys of 2 standbys in its quorum."
# a Patroni is listed only while the etcd of its machine works
standbys=$(curl --silent --noproxy '*' --max-time 5 "http://$ADDRESS:8008/cluster" | grep -o quorum_standby | wc -l)
[ "$standbys" = 2 ] || fail "Patroni can promote $standbys of 2 standbys."

replicas=0
for host in "$ADDRESS_1" "$ADDRESS_2" "$ADDRESS_3"; do
  if REDISCLI_AUTH=$REDIS_PASSWORD timeout 5 redis-cli -h "$host" --user punctual role | grep -qx connected; then
    replicas=$((replicas + 1))
  fi
  REDISCLI_AUTH=$SENTINEL_LOOKUP_PASSWORD timeout 5 redis-cli -h "$host" -p 26379 --user lookup \
    sentinel ckquorum punctual | grep -q '^OK 3 ' || fail "the Sentinel at $host does not reach both others."
done
[ "$replicas" = 2 ] || fail "Redis has $replicas of 2 replicas."

rabbitmqctl --quiet await_online_nodes 3 --timeout 10 || fail "RabbitMQ has fewer than 3 nodes."
rabbitmq-queues --quiet check_if_node_is_quorum_critical || fail "a queue would lose its majority without this node."
echo "PostgreSQL, Redis and RabbitMQ each have three members."
