#!/bin/sh
# Sets the permissions of each process in RabbitMQ. On a machine with rabbitmqctl:
#
#   QUEUES='default|reports' sh deploy/permissions/rabbitmq.sh
#
# Can be repeated at any time. QUEUES are the queues that tasks use, VHOST is the virtual host. The passwords come from
# the environment: WEB_PASSWORD, BEAT_PASSWORD, WORKER_PASSWORD and FLOWER_BROKER_PASSWORD. While a password is being
# replaced, set WEB_PASSWORD_SECOND, BEAT_PASSWORD_SECOND or WORKER_PASSWORD_SECOND: a second user with the same rights,
# such as punctual_web_second, exists as long as its password is set. Set PUNCTUAL_QUEUE_PREFIX as for the processes.
set -eu
vhost=${VHOST:-/}
prefix=$(printf %s "${PUNCTUAL_QUEUE_PREFIX-}" | sed 's/\./\\./g')
shard='shard[0-9]+'
queues="$prefix($shard\.)?(${QUEUES:-default})(\.async)?|$prefix$shard\.punctual"
deferred="punctual\.deferred\.$shard"
# The queues of other apps, each after a |. Workers read their lengths to find lost runs.
apps=$(printf %s "${PUNCTUAL_EXTERNAL_TARGETS-}" | sed 's/[^,]*@/|/g; s/[, ]//g; s/\./\\./g; s/\*/.*/g')

# Celery's remote control: an exchange for commands, one for replies, and a queue for each listener.
uuid='[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}'
commands='punctual\.pidbox'
answers='reply\.punctual\.pidbox'
mailbox="[^@]+@.+\.$commands"
asked="$uuid\.$answers"
# Celery's events: an exchange, and a queue for each viewer.
events='punctual\.events'
watching="$events\.$uuid"

people=$(rabbitmqctl --quiet list_users)

is_there() { # NAME
  case "$people" in *"$1"[![:graph:]]*) ;; *) return 1 ;; esac
}

make() { # NAME PASSWORD, then patterns to CONFIGURE, WRITE and READ
  verb=add_user
  if is_there "$1"; then verb=change_password; fi
  # the password comes from standard input; with options on the command line RabbitMQ 4 would wait forever
  printf '%s\n' "$2" | rabbitmqctl "$verb" "$1" >/dev/null
  rabbitmqctl --quiet set_permissions --vhost "$vhost" "$1" "^($3)\$" "^($4)\$" "^($5)\$"
}

allow() { # NAME, PASSWORD, a second one or nothing, then CONFIGURE, WRITE and READ
  make "$1" "$2" "$4" "$5" "$6"
  if [ -n "$3" ]; then
    make "$1_second" "$3" "$4" "$5" "$6"
  elif is_there "$1_second"; then
    rabbitmqctl --quiet delete_user "$1_second"
  fi
}

# web: checks that RabbitMQ answers, and reads queue lengths. From 4.2.6 on that needs some permission on the queue.
# `write` is the weakest: it cannot read or delete messages, but it also covers the exchange `punctual`.
allow punctual_web "${WEB_PASSWORD:?set it}" "${WEB_PASSWORD_SECOND-}" '' "$queues|punctual(\.dead)?" ''

# beat: declares the queues of runs and their dead letter queue, sends runs, and answers pings
allow punctual_beat "${BEAT_PASSWORD:?set it}" "${BEAT_PASSWORD_SECOND-}" \
  "$queues|$commands|$answers|$mailbox" \
  "amq\.default|$answers|$mailbox" \
  "$queues|$commands|$mailbox"

# worker: consumes runs, calls and claims, replies to callers, sends events, and receives and sends commands
allow punctual_worker "${WORKER_PASSWORD:?set it}" "${WORKER_PASSWORD_SECOND-}" \
  "$queues|$deferred|punctual(\.dead|\.deferred|\.claims)?|$events|$commands|$answers|$mailbox|$asked" \
  "amq\.default|punctual(\.deferred|\.claims)?|$events|$commands|$answers|$mailbox|$asked$apps" \
  "$queues|$deferred|punctual(\.deferred|\.claims)?|$commands|$answers|$mailbox|$asked"

# Use policies, because other apps declare `punctual` without arguments, and `punctual.dead` must keep its arguments.
# Otherwise RabbitMQ 4 drops a message after 20 redeliveries, and before 4.3 it repeats a call that takes 30 minutes.
policy() { # TYPE DEFINITION
  rabbitmqctl --quiet set_policy --vhost "$vhost" --apply-to "$1_queues" "punctual-$1" '^punctual(\.dead)?$' "$2" ||
    echo "rabbitmq.sh: no policy for $1 queues; this is expected before RabbitMQ 3.12" >&2
}
policy quorum '{"consumer-timeout": 93600000, "delivery-limit": 1000000}'
policy classic '{"consumer-timeout": 93600000}'

# flower: receives events and sends commands to workers; it cannot read runs or calls
allow punctual_flower "${FLOWER_BROKER_PASSWORD:?set it}" '' \
  "$events|$watching|$commands|$answers|$asked" \
  "$watching|$commands|$asked" \
  "$events|$watching|$answers|$asked"
