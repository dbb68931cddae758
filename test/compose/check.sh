#!/usr/bin/env bash
# Tests our compose stack, and the deployment of a project; see docker/README.md. This script
# installs the missing tools, and runs each scenario in new network, mount and PID namespaces. When
# it ends, the kernel kills its processes and removes its networks and mounts.
#
# SCENARIOS is stack, product, or both by default.
# ENGINE is docker or podman, for the stack. The default is docker if dockerd is installed.
# HOLD=1 keeps the namespaces after a failure, for nsenter, until the check is interrupted. The scenario "product" then
# prints how to rerun it from a step.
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

packages=(aardvark-dns busybox ca-certificates catatonit curl default-jre-headless e2fsprogs gcc git iproute2 iptables jq
	libc6-dev libeatmydata1 maven netavark podman postgresql prometheus python3 runc wget)
missing=()
for package in "${packages[@]}"; do
	[[ $(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null) == installed* ]] || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
	echo "installing ${missing[*]}"
	apt-get -qq update
	DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "${missing[@]}" >/dev/null
fi

# from_conda NAME VERSION prints the path of a program from conda-forge, which it installs if necessary.
from_conda() {
	local prefix=$PWD/build/tools/$1-$2
	if [ ! -x "$prefix/bin/$1" ]; then
		if ! command -v micromamba >/dev/null; then
			echo "$1 $2 is missing; install micromamba, so that the check can get it from conda-forge" >&2
			return 1
		fi
		micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1=$2" >&2
	fi
	echo "$prefix/bin/$1"
}

# Debian 12 has only Compose 1, which cannot read the compose files.
COMPOSE=$(docker info --format '{{range .ClientInfo.Plugins}}{{if eq .Name "compose"}}{{.Path}}{{end}}{{end}}' 2>/dev/null) || true
[ -x "$COMPOSE" ] || COMPOSE=$(from_conda docker-compose 5.5.1)

root=$(mktemp -d -t rkcy-compose-XXXXXXXX)
CGROUP=/$(basename "$root")
cleanup() {
	# Control groups outlive their namespaces.
	find /sys/fs/cgroup"$CGROUP" /sys/fs/cgroup/*"$CGROUP" -depth -type d -delete 2>/dev/null || true
	rm -rf "$root"
}
trap cleanup EXIT

# prepare_product gets all that the scenario needs from other machines.
prepare_product() {
	local released=$PWD/build/compose/0.1.0 # a fixed path keeps Go's build cache valid
	mkdir -p "$released"
	git archive 2e30bd6eb | tar -x -C "$released"
	go run -C "$released" ./cmd/rkcy new shop --dir "$WORK/old"
	rm "$WORK/old/web/package.json" # this project is built many times, and its page would take most of that time
	go run ./cmd/rkcy new shop --accounts --dir "$WORK/new"
	# With the packages' addresses in the lock file, the image's build finds them in this cache.
	npm_config_cache=$WORK/npm npm_config_omit_lockfile_registry_resolved=false go tool -C "$WORK/new" rkcy page
	cp "$(from_conda caddy 2.11.2)" "$WORK/caddy.bin"
	cp "$(from_conda restic 0.18.1)" "$WORK/restic.bin"
	cp "$(from_conda rclone 1.73.3)" "$WORK/rclone"
	go mod download -C test
}

export COMPOSE CGROUP
for scenario in ${SCENARIOS:-stack product}; do
	export WORK=$root/$scenario
	mkdir "$WORK"
	# The namespace has no route to other machines, so download everything now.
	go mod download
	go run -C test ./cmd/kafka jars >"$WORK/jars"
	engine=$ENGINE
	if [ "$scenario" = product ]; then
		prepare_product
		engine=podman # without a daemon, it can be cut off from its disk
	fi
	ENGINE=$engine unshare --net --mount --pid --fork --kill-child --mount-proc test/compose/scenario.sh "$scenario"
	rm -rf "$WORK"
done
