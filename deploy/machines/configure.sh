#!/bin/sh
# Fills in the files of this folder from /etc/punctual/machines.env, and installs them at Debian's paths. Run it once on
# each machine, as root, before the servers start. See docs/guides/operating/three-machines.md.
set -eu
cd "$(dirname "$0")"
. ./variables.sh

if grep -qs '^sentinel known-sentinel' /etc/redis/sentinel.conf; then
  fail "this machine is in a cluster, whose state is in Redis's files. Edit the installed files instead."
fi

fill() { # FILE...
  awk '{
    while (match($0, /\$[{][A-Z0-9_]+[}]/)) {
      name = substr($0, RSTART + 2, RLENGTH - 3)
      if (ENVIRON[name] == "") {
        print "configure.sh: " name " is not set. Add it to /etc/punctual/machines.env." | "cat >&2"
        exit 1
      }
      printf "%s%s", substr($0, 1, RSTART - 1), ENVIRON[name]
      $0 = substr($0, RSTART + RLENGTH)
    }
    print
  }' "$@"
}

write() { # OWNER PATH, then a command that prints the content
  owner=$1 path=$2
  shift 2
  content=$("$@")
  install -D -m 600 -o "$owner" -g "$owner" /dev/null "$path"
  printf '%s\n' "$content" >"$path"
  echo "wrote $path"
}

POSTGRES_PROGRAMS=${POSTGRES_PROGRAMS:-$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)}
export POSTGRES_PROGRAMS
write root /etc/default/etcd fill etcd.env
write postgres /etc/patroni/config.yml fill patroni.yml
install -D -m 644 patroni-unit.conf /etc/systemd/system/patroni.service.d/punctual.conf
for unit in etcd redis-server redis-sentinel; do
  install -D -m 644 network-unit.conf "/etc/systemd/system/$unit.service.d/punctual.conf"
done

write redis /etc/redis/users.acl sh ../permissions/redis.sh
write redis /etc/redis/sentinel.conf fill sentinel.conf
write redis /etc/redis/redis.conf fill redis.conf
if [ "$NAME" = "$NAME_1" ]; then # the first master
  sed -i '/^replicaof/d' /etc/redis/redis.conf
fi

write rabbitmq /var/lib/rabbitmq/.erlang.cookie echo "$ERLANG_COOKIE"
write rabbitmq /etc/rabbitmq/rabbitmq.conf fill rabbitmq.conf
version=$(rabbitmqctl version)
if [ "${version%%.*}" -lt 4 ]; then # a node does not start with an unknown setting
  sed -i '/^default_queue_type/d' /etc/rabbitmq/rabbitmq.conf
fi

export LOGIN="punctual_web:$WEB_PASSWORD"
write root /etc/punctual/web-1.env fill process.env web.env
LOGIN="punctual_beat:$BEAT_PASSWORD"
write root /etc/punctual/beat-1.env fill process.env
LOGIN="punctual_worker:$WORKER_PASSWORD"
write root /etc/punctual/worker-1.env fill process.env
