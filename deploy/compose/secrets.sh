#!/bin/sh
# Creates the passwords and keys of docker-compose.yml at the first start. Later starts keep them. Each container that
# mounts the volume can read them. The databases have no ports outside the containers' network.
set -eu
# Production uses the same volumes, and its databases would reject new passwords.
if [ -n "${HAS_PRODUCTION_ENV-}" ]; then
  echo "punctual: .env has the passwords of a production stack, but this is the trial stack." \
    "Add COMPOSE_FILE=docker-compose.yml:docker-compose.production.yml to .env" >&2
  exit 1
fi
cd "${1:-/secrets}"
[ ! -e admin_key ] || exit 0

make() { python -c 'import secrets; print(secrets.token_hex(32))'; }

password=$(make)
echo "$password" >password
echo "postgresql+psycopg://punctual:$password@postgres:5432/punctual" >database_url
echo "redis://:$password@redis:6379/0" >redis_url
echo "amqp://punctual:$password@rabbitmq:5672/" >broker_url
printf 'requirepass %s\nmaxmemory-policy noeviction\n' "$password" >redis.conf
make >secret_key
make >admin_key.new
mv admin_key.new admin_key # the last file, so that an interrupted start is repeated completely
