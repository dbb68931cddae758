#!/usr/bin/env bash
# Builds the images and tests the compose stack; see docker/README.md. This script installs
# the missing tools, and runs scenario.sh in new network, mount and PID namespaces. When the
# scenario ends, the kernel kills its processes and removes its networks and mounts.
#
# ENGINE is docker or podman. The default is docker if dockerd is installed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
PATH=$PATH:/usr/sbin

if [ "$(id -u)" != 0 ] || ! command -v dpkg-query >/dev/null; then
	echo "check-compose must run as root on Debian 12 or newer, because it creates namespaces and makes images from the installed packages" >&2
	exit 1
fi
if [ -z "${ENGINE:-}" ]; then
	ENGINE=podman
	! command -v dockerd >/dev/null || ENGINE=docker
fi

packages=(ca-certificates curl default-jre-headless gcc iproute2 iptables jq libc6-dev maven postgresql prometheus python3 wget)
[ "$ENGINE" = docker ] || packages+=(aardvark-dns catatonit netavark podman runc)
missing=()
for package in "${packages[@]}"; do
	[[ $(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null) == installed* ]] || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
	echo "installing ${missing[*]}"
	apt-get -qq update
	DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "${missing[@]}" >/dev/null
fi

# Debian 12 has only Compose 1, which cannot read the compose file.
compose_version=5.5.1
COMPOSE=$(docker info --format '{{range .ClientInfo.Plugins}}{{if eq .Name "compose"}}{{.Path}}{{end}}{{end}}' 2>/dev/null) || true
if [ ! -x "$COMPOSE" ]; then
	prefix=$PWD/build/tools/docker-compose-$compose_version
	COMPOSE=$prefix/bin/docker-compose
	if [ ! -x "$COMPOSE" ]; then
		if ! command -v micromamba >/dev/null; then
			echo "Docker Compose is missing; install it, or install micromamba so that the check can get it from conda-forge" >&2
			exit 1
		fi
		micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "docker-compose=$compose_version"
	fi
fi

WORK=$(mktemp -d -t rkcy-compose-XXXXXXXX)
CGROUP=/$(basename "$WORK")
cleanup() {
	# Control groups outlive their namespaces.
	find /sys/fs/cgroup"$CGROUP" /sys/fs/cgroup/*"$CGROUP" -depth -type d -delete 2>/dev/null || true
	rm -rf "$WORK"
}
trap cleanup EXIT

# The namespace has no route to other machines, so download everything now.
go mod download
go run -C test ./cmd/kafka jars >"$WORK/jars"

export ENGINE COMPOSE WORK CGROUP
unshare --net --mount --pid --fork --kill-child --mount-proc test/compose/scenario.sh
