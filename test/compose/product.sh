# shellcheck shell=bash
# Prepares a machine for product_test.go, which deploys the project in $WORK/shop, and runs that test. scenario.sh sources
# this file.
# shellcheck disable=SC2154 # engine.sh sets build_options

diagnose() {
	podman ps --all
	podman ps --all --quiet | xargs --no-run-if-empty podman logs --names --tail 30
}

# The project's files stay as they are, so the stand-ins get the names of the real images.
sed -nE 's/^(FROM| +image:) ([a-z/]+:[^ ]+).*/\2/p' "$WORK"/shop/{Dockerfile,compose.yaml} | sort -u | while read -r image; do
	name=${image%:*}
	podman tag "localhost/stand-in/${name##*/}" "$image"
done

# The addresses of three servers in a private network.
for n in 1 2 3; do
	ip address add "10.0.0.$n/32" dev lo
done

for service in app cli backup kafka postgres caddy; do
	echo "  $service: {cgroup_parent: $CGROUP}"
done | sed '1i services:' >"$WORK/cgroup.yaml"
printf '%s\n' "${build_options[@]}" --layers >"$WORK/build-options"
install -D test/compose/stand-ins/docker "$WORK/bin/docker"

step 'deploy a new project'
PATH=$WORK/bin:$PATH RKCY_TEST_PROJECT=$WORK/shop "$WORK/product.test" -test.v -test.timeout 60m
