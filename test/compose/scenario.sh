#!/usr/bin/env bash
# Starts a container engine, and runs the scenario that its argument names. check.sh runs this
# script in its namespaces.
set -euo pipefail
if [ $$ != 1 ]; then
	echo 'scenario.sh changes mounts and networks; run "make check-compose" instead' >&2
	exit 2
fi
# shellcheck source=test/compose/engine.sh
. test/compose/engine.sh
# shellcheck source=test/compose/stand-ins.sh
. test/compose/stand-ins.sh
unset "${!RKCY_@}" "${!RPG_@}" "${!COMPOSE_@}" "${!PG@}"

step() { printf '== %s (%ss)\n' "$1" "$SECONDS"; }

# quietly runs a command, and prints its output only if it fails.
quietly() {
	"$@" >"$WORK/output" 2>&1 && return
	cat "$WORK/output" >&2
	echo "FAIL: $*" >&2
	return 1
}

# eventually repeats a command until it succeeds, for up to three minutes.
eventually() {
	local deadline=$((SECONDS + 180))
	while ((SECONDS < deadline)); do
		"$@" >/dev/null 2>&1 && return
		sleep 1
	done
	quietly "$@"
}

# diagnose prints what helps to explain a failure. A scenario replaces it.
diagnose() { :; }

finish() {
	local code=$?
	if [ "$code" != 0 ]; then
		tail --lines=20 "$WORK"/*.log || true
		diagnose || true
		[ -z "${HOLD:-}" ] || sleep infinity
	fi >&2
	exit "$code"
}
trap finish EXIT
trap 'exit 130' INT TERM # the first process of a namespace ignores signals by default

step "start $ENGINE, and make the stand-ins"
start_engine
make_stand_ins "$1" "${go_env[@]}"

# shellcheck source=/dev/null
. "test/compose/$1.sh"
step ok
