#!/bin/sh
# Creates or migrates Punctual's database, and applies its permissions. Run it on one machine. It can be repeated.
set -eu
cd "$(dirname "$0")/../.."
. deploy/machines/variables.sh
# a migration requires the URLs of Redis and the broker too
set -a
. /etc/punctual/beat-1.env
set +a

exists=$(on_primary --command "SELECT 1 FROM pg_database WHERE datname = 'punctual'")
if [ -z "$exists" ]; then
  on_primary --command "CREATE DATABASE punctual"
fi

export ROLES_ONLY=on
on_primary --dbname punctual --file deploy/permissions/postgresql.sql
unset ROLES_ONLY
PUNCTUAL_DATABASE_URL="postgresql://punctual_owner:$OWNER_PASSWORD@$NAME_1:5432,$NAME_2:5432,$NAME_3:5432/punctual" \
  PATH="$PWD/.venv/bin:$PATH" alembic upgrade head
on_primary --dbname punctual --file deploy/permissions/postgresql.sql
