#!/bin/sh
# Runs before nginx starts. Creates a self-signed certificate if the folder GATEWAY_TLS has none, and renews it in time.
# Browsers warn about it, so put your own fullchain.pem and key.pem there: they are never replaced. nginx reads both
# files again every day.
set -eu
ORGANISATION="Made by the gateway"
MONTH=2592000 # seconds
cd "$GATEWAY_TLS"

is_due() {
  [ -e fullchain.pem ] || return 0
  openssl x509 -in fullchain.pem -noout -subject | grep -q "$ORGANISATION" || return 1
  ! openssl x509 -in fullchain.pem -noout -checkend "$MONTH" >/dev/null
}

renew() {
  is_due || return 0
  echo "gateway: creating a self-signed certificate, which browsers do not trust, in $GATEWAY_TLS" >&2
  if [ ! -e key.pem ]; then # an existing key may be yours, and still wait for its certificate
    (umask 077 && openssl genrsa -out key.pem.new 2048 2>/dev/null)
    mv key.pem.new key.pem
  fi
  openssl req -x509 -key key.pem -days 365 -subj "/O=$ORGANISATION/CN=${GATEWAY_NAME:-localhost}" \
    -addext "subjectAltName=DNS:${GATEWAY_NAME:-localhost},IP:127.0.0.1" -out fullchain.pem.new 2>/dev/null
  mv fullchain.pem.new fullchain.pem
}

renew
while sleep 86400; do
  renew || true
  kill -HUP 1
done &
