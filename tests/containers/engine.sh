#!/usr/bin/env bash
# Runs a command with its own Docker engine and Compose, for Debian machines without Docker or access to an image
# registry. Both come from Debian's packages, and so do replacements for the official images. Needs root, debootstrap,
# containerd and tini. FOLDER keeps everything for the next run.
#
#   tests/containers/engine.sh FOLDER env DRILL=1 script/test -s tests/acceptance/test_first_minutes.py
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
mkdir -p "$1"
folder=$(cd "$1" && pwd)
shift
export DOCKER_HOST=unix://$folder/docker.sock DOCKER_CONFIG=$folder/config PATH=$folder/programs/usr/bin:$PATH

if [[ ! -e $folder/programs ]]; then
  rm -rf "$folder"/{debian,programs.new,config} # of a run that was interrupted
  debootstrap --variant=minbase trixie "$folder/debian"
  chroot "$folder/debian" sh -c 'cd /tmp && apt-get update && apt-get download docker.io docker-cli docker-compose'
  mkdir -p "$folder/config/cli-plugins"
  for package in "$folder"/debian/tmp/*.deb; do dpkg -x "$package" "$folder/programs.new"; done
  rm "$folder"/debian/tmp/*.deb
  ln -s ../../programs/usr/libexec/docker/cli-plugins/docker-compose "$folder/config/cli-plugins/"
  # Debian's package has this link too, but not its target.
  ln -sf "$(command -v tini-static || command -v tini)" "$folder/programs.new/usr/bin/docker-init"
  mv "$folder/programs.new" "$folder/programs"
fi

"$folder/programs/usr/sbin/dockerd" --host "$DOCKER_HOST" --data-root "$folder/data" --exec-root "$folder/run" \
  --pidfile "$folder/pid" --userland-proxy-path "$folder/programs/usr/sbin/docker-proxy" \
  --default-ulimit nofile=4096:4096 >"$folder/log" 2>&1 &
engine=$!
trap 'kill "$engine"; wait "$engine" || true' EXIT
until docker info >/dev/null 2>&1; do
  kill -0 "$engine" || { tail "$folder/log" >&2; exit 1; }
  sleep 0.5
done

make_image() { # TARGET NAME, if the registry does not have it
  docker image inspect "$2" >/dev/null 2>&1 || docker pull --quiet "$2" 2>/dev/null ||
    DOCKER_BUILDKIT=0 docker build --quiet --network=host --target "$1" --tag "$2" "$folder/context"
}
mkdir -p "$folder/context"
cp "$here"/{Dockerfile,entrypoint.sh,nginx.conf} "$folder/context/"
cp /etc/ssl/certs/ca-certificates.crt "$folder/context/authorities.crt"
docker image inspect debian:trixie-slim >/dev/null 2>&1 || docker pull --quiet debian:trixie-slim 2>/dev/null ||
  tar -C "$folder/debian" -c . | docker import - debian:trixie-slim
root=$here/../..
image_of() { sed -n "s#^ *\(FROM\|image:\) \($1:[^ ]*\).*#\2#p" "$root/Dockerfile" "$root/docker-compose.yml" | head -n 1; }
make_image python "$(image_of python)"
make_image postgres "$(image_of postgres)"
make_image redis "$(image_of redis)"
make_image rabbitmq "$(image_of rabbitmq)"
make_image gateway "$(image_of nginxinc/nginx-unprivileged)"

"$@"
