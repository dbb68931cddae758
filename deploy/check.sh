#!/usr/bin/env bash
# Validates the manifests and units without a cluster or a running systemd. Manifests
# are rendered with kustomize and checked against the Kubernetes schemas and the rules
# in check/manifests.py. Units are checked with systemd-analyze. Every command line and
# platform file is checked by the program itself, and the alert rules by promtool.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

tools=$PWD/build/tools
python=$tools/kubernetes-validate
mkdir -p "$tools"
if ! cmp -s deploy/check/requirements.txt "$python/requirements.txt"; then
	rm -rf "$python"
	python3 -m pip --quiet --disable-pip-version-check --no-input install --root-user-action=ignore --target "$python" --requirement deploy/check/requirements.txt
	cp deploy/check/requirements.txt "$python/"
fi
go build -C deploy/check -o "$tools/kustomize" sigs.k8s.io/kustomize/kustomize/v5
[ -x build/bin/rpg ] || make -s build
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

shellcheck deploy/check.sh deploy/peer-keys.sh
promtool check rules deploy/alerts.yaml
promtool test rules deploy/alerts_test.yaml
for folder in deploy/kubernetes/base deploy/kubernetes/overlays/*; do
	file=$out/$(basename "$folder").yaml
	"$tools/kustomize" build "$folder" >"$file"
	# The oldest and the newest supported version.
	for version in 1.34 1.37; do
		PYTHONPATH=$python python3 -m kubernetes_validate --strict --quiet --kubernetes-version "$version" "$file"
	done
done
PYTHONPATH=$python python3 deploy/check/manifests.py deploy/systemd "$out"/*.yaml >"$out/commands"

# An invalid file exits with 2. A valid one exits with 4, because no broker is running.
for file in deploy/kubernetes/base/platform.yaml deploy/kubernetes/overlays/*/platform.yaml docker/compose/*/platform.yaml; do
	code=0
	build/bin/rpg platform show --file "$file" --set kafka.bootstrap=127.0.0.1:1 --timeout 1s 2>"$out/said" || code=$?
	if [ "$code" != 4 ]; then
		cat "$out/said" >&2
		echo "$file: exit code $code" >&2
		exit 1
	fi
done
while IFS= read -r line; do
	mapfile -t args < <(python3 -c 'import json, sys; print(*json.loads(sys.argv[1]), sep="\n")' "$line")
	build/bin/rpg "${args[@]}" --help >/dev/null
done <"$out/commands"

# Check the units as if they were installed.
units=$out/root/etc/systemd/system
mkdir -p "$units" "$out/root/usr/local/bin"
cp deploy/systemd/* "$units"
install build/bin/rpg "$out/root/usr/local/bin/rpg"
for program in /bin/rm /bin/sh /usr/bin/find; do
	install -D "$program" "$out/root$program"
done
names=()
for unit in deploy/systemd/*; do
	names+=("$(basename "${unit/@./@1.}")")
done
systemd-analyze verify --root="$out/root" --man=no --recursive-errors=no "${names[@]}" 2>"$out/verify" || true
if grep -v 'Failed to open /dev/tty' "$out/verify" | grep .; then
	exit 1
fi
for unit in "${names[@]}"; do
	case $unit in *.service)
		systemd-analyze security --offline=true --threshold=20 --root="$out/root" "$unit" >"$out/security" || { cat "$out/security"; exit 1; }
		;;
	esac
done
