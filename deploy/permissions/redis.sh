#!/bin/sh
# Prints users.acl with the SHA-256 of each password in place of its variable, for redis-server's --aclfile:
#
#   sh deploy/permissions/redis.sh >/etc/redis/users.acl
#
# The passwords come from the environment: REDIS_PASSWORD, WEB_PASSWORD, BEAT_PASSWORD and WORKER_PASSWORD. While a
# password is being replaced, the user also accepts WEB_PASSWORD_SECOND, BEAT_PASSWORD_SECOND or WORKER_PASSWORD_SECOND.
# With Sentinel, set REDIS_REPLICATION_PASSWORD and REDIS_FAILOVER_PASSWORD for the users `replicator` and `sentinel`.
set -eu

sums() { # any number of passwords, of which some may be empty
  for password; do
    [ -z "$password" ] || printf '#%s ' "$(printf %s "$password" | sha256sum | cut -d ' ' -f 1)"
  done
}

sed -e '/^#/d' \
  -e "s/#REDIS_PASSWORD /$(sums "${REDIS_PASSWORD-}")/" \
  -e "s/#WEB_PASSWORD /$(sums "${WEB_PASSWORD-}" "${WEB_PASSWORD_SECOND-}")/" \
  -e "s/#BEAT_PASSWORD /$(sums "${BEAT_PASSWORD-}" "${BEAT_PASSWORD_SECOND-}")/" \
  -e "s/#WORKER_PASSWORD /$(sums "${WORKER_PASSWORD-}" "${WORKER_PASSWORD_SECOND-}")/" \
  "$(dirname "$0")/users.acl"
if [ -n "${REDIS_REPLICATION_PASSWORD-}" ]; then
  echo "user replicator on $(sums "$REDIS_REPLICATION_PASSWORD")resetchannels +psync +replconf +ping"
fi
if [ -n "${REDIS_FAILOVER_PASSWORD-}" ]; then
  echo "user sentinel on $(sums "$REDIS_FAILOVER_PASSWORD")resetchannels &__sentinel__:hello +ping +info +role" \
    "+subscribe +publish +multi +exec +slaveof +replicaof +config|rewrite +client|setname +client|kill +script|kill"
fi
# This is checked last, because Redis would accept everybody if the file were empty.
: "${REDIS_PASSWORD:?set it}" "${WEB_PASSWORD:?set it}" "${BEAT_PASSWORD:?set it}" "${WORKER_PASSWORD:?set it}"
