# shellcheck shell=bash
# Prepares a machine for the tests in this directory, which deploy the projects in $WORK, and runs them. scenario.sh
# sources this file.
# shellcheck disable=SC2154 # engine.sh sets build_options

diagnose() {
	podman ps --all
	podman ps --all --quiet | xargs --no-run-if-empty podman logs --names --tail 30
}

# name_stand_ins gives the stand-ins the names of the real images, so that no deployed file has to change.
name_stand_ins() {
	local image name
	# The tag of Go's image comes from the project's go.mod. Version 0.1.0 has used all of it.
	sed -nE 's/^toolchain go(([0-9]+\.[0-9]+).*)/\1\n\2/p' "$WORK"/{old,new}/go.mod |
		xargs -I {} podman tag localhost/stand-in/golang 'golang:{}-bookworm'
	sed -nE 's/^(FROM| +image:) ([a-z/]+:[a-z0-9][^ ]+).*/\2/p' internal/tool/deploy/{copied,stack}/* |
		sort -u | while read -r image; do
		name=${image%:*}
		podman tag "localhost/stand-in/${name##*/}" "$image"
	done
}

# run_tests [STEP] runs the tests, from the step with that name if one is given.
run_tests() {
	name_stand_ins &&
		install -D test/compose/stand-ins/docker "$WORK/bin/docker" &&
		go test -C test -c -o "$WORK/product.test" ./compose &&
		PATH=$WORK/bin:$PATH RKCY_TEST_WORK=$WORK RKCY_TEST_FROM=${1:-} "$WORK/product.test" -test.v -test.failfast -test.timeout 2h
}

# The addresses of three servers in a private network.
for n in 1 2 3; do
	ip address add "10.0.0.$n/32" dev lo
done

for service in app cli backup kafka postgres caddy; do
	echo "  $service: {cgroup_parent: $CGROUP}"
done | sed '1i services:' >"$WORK/cgroup.yaml"
echo "services: {bucket: {cgroup_parent: $CGROUP}}" >"$WORK/cgroup-bucket.yaml"
printf '%s\n' "${build_options[@]}" --layers --volume "$WORK/npm:/opt/npm-cache" >"$WORK/build-options"

# The bucket is a directory that rclone serves.
mkdir -p "$WORK/s3/backups"
"$WORK/rclone" serve s3 --config '' --addr 127.0.0.1:9000 --auth-key bucket-id,bucket-secret "$WORK/s3" >"$WORK/s3.log" 2>&1 &

step 'deploy the projects'
mkfifo "$WORK/again"
from=
until run_tests "$from"; do
	[ -n "${HOLD:-}" ] || exit 1
	echo "to rerun the tests from a step, with the current sources: echo 'NAME OF THE STEP' >$WORK/again"
	read -r from <"$WORK/again"
done
