#!/usr/bin/env bash
# Runs ESLint on the TypeScript and JavaScript files, except those that are older than the linter. Arguments, such as
# --fix, go to ESLint. It has its own package.json, so that building the examples does not install it.
#
# Without Node.js, it prints a notice and succeeds, unless the variable CI is set.
set -euo pipefail
cd "$(dirname "$0")/../.."
exempt=2e30bd6eb # the files of this commit

if ! command -v npm >/dev/null; then
	echo "SKIPPED: $0: Node.js is not installed; .ci/setup installs it" >&2
	[ -z "${CI:-}" ]
	exit
fi
if ! older=$(git ls-tree -r --name-only "$exempt"); then
	echo "this clone lacks commit $exempt; run \"git fetch --unshallow\"" >&2
	exit 1
fi

manifest=$(cat tools/lint/package{,-lock}.json | cksum)
if [ "$(cat tools/lint/node_modules/.installed 2>/dev/null)" != "$manifest" ]; then
	(cd tools/lint && npm ci --include=dev --no-audit --no-fund --loglevel=error >/dev/null)
	echo "$manifest" >tools/lint/node_modules/.installed
fi

files=()
while IFS= read -r file; do
	[ ! -e "$file" ] || files+=("$file") # the index still lists a file that was just deleted
done < <(git -c core.quotePath=false ls-files --cached --others --exclude-standard |
	grep -E '\.[cm]?[jt]sx?(\.tmpl)?$' | grep -vxFf <(echo "$older"))
exec tools/lint/node_modules/.bin/eslint --config tools/lint/eslint.config.js --max-warnings 0 "$@" "${files[@]}"
