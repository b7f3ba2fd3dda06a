# shellcheck shell=sh
# Exports the variables of /etc/punctual/machines.env, and this machine's NAME and ADDRESS. The other scripts source it.
fail() {
  echo "${0##*/}: $1" >&2
  exit 1
}

set -a
# shellcheck source=/dev/null
. /etc/punctual/machines.env
NAME=$(hostname -s)
case $NAME in
  "$NAME_1") ADDRESS=$ADDRESS_1 ;;
  "$NAME_2") ADDRESS=$ADDRESS_2 ;;
  "$NAME_3") ADDRESS=$ADDRESS_3 ;;
  *) fail "the host name $NAME is not in /etc/punctual/machines.env. Correct NAME_1, NAME_2 or NAME_3." ;;
esac
set +a

as_superuser() { # the arguments of psql
  PGTARGETSESSIONATTRS=read-write PGCONNECT_TIMEOUT=3 PGPASSWORD=$POSTGRES_PASSWORD \
    psql --no-psqlrc --quiet --tuples-only --no-align --username postgres "$@"
}

primary_address() {
  as_superuser --host "$NAME_1,$NAME_2,$NAME_3" --command "SELECT host(inet_server_addr())"
}

# psql would not try the next host if a standby still lacked a new database
on_primary() { # the arguments of psql
  primary=$(primary_address) && as_superuser --host "$primary" "$@"
}
