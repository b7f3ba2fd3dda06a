#!/bin/sh
# Moves PostgreSQL's primary to the next machine if this machine has it.
set -eu
cd "$(dirname "$0")"
. ./variables.sh

case $NAME in
  "$NAME_1") next=$NAME_2 ;;
  "$NAME_2") next=$NAME_3 ;;
  *) next=$NAME_1 ;;
esac

primary=$(primary_address)
if [ "$primary" = "$ADDRESS" ]; then
  patronictl --config-file /etc/patroni/config.yml switchover --leader "$NAME" --candidate "$next" --force
fi

# patronictl exits with 0 even if the switchover has failed, and may return before the new primary accepts writes
for _ in $(seq 30); do
  if primary=$(primary_address 2>/dev/null) && [ "$primary" != "$ADDRESS" ]; then
    echo "The primary is at $primary."
    exit 0
  fi
  sleep 1
done
fail "no other machine has become the primary. See \`journalctl --unit patroni\`."
