# shellcheck shell=bash
# Starts a private container engine in the namespaces that check.sh has created, with its
# storage in $WORK. scenario.sh sources this file.

# hide replaces directories with empty ones, for this mount namespace only.
hide() {
	local dir
	for dir; do
		mkdir -p "$dir" "$WORK/root$dir"
		mount --bind "$WORK/root$dir" "$dir"
	done
}

start_docker() {
	hide /etc/docker /opt/containerd
	dockerd --data-root "$WORK/docker" --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "$CGROUP" >"$WORK/engine.log" 2>&1 &
	# A Docker build cannot mount the host's caches, so it downloads the modules from the
	# module cache, and compiles everything.
	python3 -m http.server --bind 127.0.0.1 --directory "$(go env GOMODCACHE)/cache/download" 8000 >/dev/null 2>&1 &
	go_env=(GOPROXY=http://127.0.0.1:8000)
	build_options=(--network host)
}

start_podman() {
	hide /var/lib/containers
	export DISABLE_HC_SYSTEMD=true CONTAINERS_CONF=$WORK/containers.conf CONTAINERS_STORAGE_CONF=$WORK/storage.conf
	# Podman's default limits exceed those of some machines. crun does not support a mix
	# of version 1 and version 2 control groups.
	cat >"$CONTAINERS_CONF" <<-END
		[containers]
		default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
		log_driver = "k8s-file"
		[engine]
		cgroup_manager = "cgroupfs"
		events_logger = "file"
		runtime = "runc"
		[network]
		network_backend = "netavark"
		network_config_dir = "$WORK/networks"
	END
	cat >"$CONTAINERS_STORAGE_CONF" <<-END
		[storage]
		driver = "overlay"
		graphroot = "/var/lib/containers/storage"
		runroot = "/run/containers/storage"
	END
	# A bridge changes its hardware address as containers come and go. Unless it announces
	# that, the running containers cannot reach their name server for half a minute.
	echo 1 >/proc/sys/net/ipv4/conf/all/arp_notify
	podman system service --time 0 "$DOCKER_HOST" >"$WORK/engine.log" 2>&1 &
	# Podman leaves health checks to systemd, which does not run here.
	while sleep 5; do
		podman ps --quiet --filter health=starting | xargs --no-run-if-empty --max-args=1 podman healthcheck run || true
	done >/dev/null 2>&1 &

	# The host's build cache matches only if the sources have the same paths, and the
	# build has the same flags.
	local modules
	modules=$(go env GOMODCACHE)
	go_env=(GOPROXY=off "GOMODCACHE=$modules" GOCACHE=/host/go-build)
	build_options=(--network host --cgroup-parent "$CGROUP/build" --layers=false --build-arg "GOFLAGS=$(go env GOFLAGS)"
		--volume "$modules:$modules:ro" --volume "$(go env GOCACHE):/host/go-build")
}

# start_engine starts $ENGINE. It sets go_env to the environment of the Go stand-in, and
# build_options to the options of "$ENGINE build".
# shellcheck disable=SC2034 # the caller uses both
start_engine() {
	ip link set lo up
	# The machine's name servers are unreachable, so let lookups fail immediately.
	echo 'nameserver 127.0.0.1' >"$WORK/resolv.conf"
	mount --bind "$WORK/resolv.conf" /etc/resolv.conf
	mount -t tmpfs tmpfs /run
	mount -t tmpfs tmpfs /dev/shm
	if [ ! -e /etc/resolv.conf ]; then # a link into /run
		install -D -m 644 "$WORK/resolv.conf" "$(readlink -m /etc/resolv.conf)"
	fi
	mkdir "$WORK/tmp"
	export TMPDIR=$WORK/tmp DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$WORK/client
	unset DOCKER_CONTEXT CONTAINER_HOST
	go_env=() build_options=()
	"start_$ENGINE"
	eventually curl --silent --show-error --fail --unix-socket /run/docker.sock http://engine/_ping
}
