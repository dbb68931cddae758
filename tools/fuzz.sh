#!/usr/bin/env bash
# Runs each fuzz target in the repository for the given time. A failing input is saved
# in its package's testdata/fuzz, so "go test" fails until the bug is fixed.
#
#   tools/fuzz.sh 20s           all
#   tools/fuzz.sh 5m Restore    targets with Restore in their name
set -euo pipefail
cd "$(dirname "$0")/.."
GO=${GO:-go}
time=${1:-20s}
only=${2:-}
failed=0
while IFS=: read -r file line; do
	name=${line#func }
	name=${name%%(*}
	case $name in *"$only"*) ;; *) continue ;; esac
	module=. package=$(dirname "${file#./}")
	case $package in test/*) module=test package=${package#test/} ;; esac
	printf '== %s %s (%ss)\n' "$package" "$name" "$SECONDS"
	$GO test -C "$module" "./$package" -run '^$' -fuzz "^$name\$" -fuzztime "$time" -timeout 60m || failed=1
done < <(grep -rEo --include='*_test.go' '^func Fuzz[A-Za-z0-9_]*\(' . | sort)
if [ $failed != 0 ]; then
	printf 'FAIL (%ss)\n' "$SECONDS"
	exit 1
fi
printf 'ok (%ss)\n' "$SECONDS"
