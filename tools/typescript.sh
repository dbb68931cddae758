#!/usr/bin/env bash
# Runs the build steps that need Node.js. Their output contains third-party libraries, and is not committed.
#
#   tools/typescript.sh build      generate the TypeScript types, compile the client and bundle the examples' pages
#   tools/typescript.sh build rpg  the same, with only the named pages
#   tools/typescript.sh test       run the tests of the TypeScript client
#   tools/typescript.sh tour URL   run the rpg's tour of the client against an edge
#   tools/typescript.sh signin DIR bundle the page of the sign-in test into DIR
#   tools/typescript.sh offline DIR the same for the page and the workload of the tests on bad networks
#   tools/typescript.sh publish TAG [FLAG...]
#                                  publish the client with the version of a Git tag; the flags go to "npm publish"
#
# Every command builds first, unless the sources are unchanged.
# Without Node.js, it prints a notice and succeeds, unless it should publish or the variable CI is set.
set -euo pipefail
cd "$(dirname "$0")/.."
command=${1:-}
case $command in
build | test | tour | signin | offline | publish) ;;
*)
	echo "usage: $0 build [EXAMPLE...] | test | tour URL... | signin DIR | offline DIR | publish TAG [FLAG...]" >&2
	exit 2
	;;
esac

recent='const [major, minor] = process.versions.node.split(".").map(Number); process.exit(major * 1000 + minor >= 20019 ? 0 : 1)'
if ! command -v npm >/dev/null || ! node -e "$recent" 2>/dev/null; then
	missing="Node.js 20.19 or newer with npm is not installed; .ci/setup installs it"
	if [ -n "${CI:-}" ] || [ "$command" = publish ]; then
		echo "$missing" >&2
		exit 1
	fi
	echo "SKIPPED: $0 $command: $missing" >&2
	exit 0
fi

# progress announces a slow step. The output of the other commands is their result.
progress() { [ "$command" != build ] || echo "$1"; }

# Install the locked versions, unless the last installation used the same files.
manifest=$(cat package-lock.json package.json clients/typescript/package.json examples/*/web/package.json test/examples/signin/package.json | cksum)
if [ "$(cat node_modules/.installed 2>/dev/null)" != "$manifest" ]; then
	progress "Installing the npm packages."
	npm ci --include=dev --no-audit --no-fund --loglevel=error >/dev/null
	echo "$manifest" >node_modules/.installed
fi

out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
pages="rpg exchange"
if [ "$command" = build ] && [ $# -gt 1 ]; then
	pages=${*:2}
fi

# types DIR ARGUMENT... generates DIR from the .proto files in the arguments.
types() {
	local dir=$1
	shift
	rm -rf "$dir"
	mkdir -p "$dir"
	"$out/protogen" -I proto -plugin "node_modules/.bin/protoc-gen-es:$dir:target=ts,import_extension=js,erasable_syntax=true" "$@"
}

# bundle EXAMPLE SCRIPT builds the script of a page if it is wanted and stale, and moves it into place when it is complete.
bundle() {
	if [[ " $pages " != *" $1 "* ]] || [[ -e $2 && -e node_modules/.built-$1 ]]; then
		return
	fi
	progress "Building the page of the $1."
	npm run --silent build --workspace "examples/$1/web" -- "$out/page/${2##*/}"
	mv "$out"/page/* "${2%/*}"
	touch "node_modules/.built-$1"
}

tickets=examples/tickets
sources=$(find proto examples/{rpg,exchange}/{proto,web} "$tickets"/{proto,web/src/seats.ts} examples/recipes/web/page.ts \
	clients/typescript tools/{typescript.sh,bundle.mjs} \
	\( -name gen -o -name dist -o -name build -o -name node_modules \) -prune -o -type f ! -name '*.go' -exec cksum {} + | sort | cksum)
if [ "$(cat node_modules/.built 2>/dev/null)" != "$sources" ] || [ ! -d clients/typescript/dist ]; then
	progress "Building the code generator and the TypeScript client."
	rm -f node_modules/.built*
	"${GO:-go}" build -o "$out/protogen" ./internal/tool/protogen
	imports=(rkcy/{edge/v1,v1}/options.proto google/api/{annotations,http}.proto)
	types clients/typescript/src/gen rkcy/edge/v1/{clock,envelope,push,read}.proto rkcy/admin/v1/admin.proto rkcy/v1/txn.proto google/rpc/{error_details,status}.proto "${imports[@]}"
	types examples/rpg/web/src/gen -I examples/rpg/proto rpg/v1/{edge,model}.proto "${imports[@]}"
	types examples/exchange/web/src/gen -I examples/exchange/proto exchange/v1/exchange.proto "${imports[@]}"
	types clients/typescript/test/gen -I clients/typescript/test {test,sample}.proto rkcy/v1/options.proto google/api/{annotations,http}.proto
	# The examples of the README and the guides are type-checked with the client's tests.
	types clients/typescript/test/gen/readme/gen -I "$tickets/proto" tickets/v1/app.proto "${imports[@]}"
	cp "$tickets/web/src/seats.ts" examples/recipes/web/page.ts clients/typescript/test/gen/readme
	npm run --silent build --workspace clients/typescript
	echo "$sources" >node_modules/.built
fi
bundle rpg examples/rpg/page/play.js
bundle exchange examples/exchange/page/trade.js

case $command in
test)
	npm test --silent --workspace clients/typescript
	node_modules/.bin/tsc -p test/examples/offline
	;;
tour)
	node_modules/.bin/esbuild examples/rpg/web/src/tour.ts --bundle --platform=node --format=esm --log-level=warning --outfile="$out/tour.mjs"
	node "$out/tour.mjs" "${@:2}"
	;;
signin) # without --minify, esbuild chooses React's development build, which strict mode needs
	node_modules/.bin/esbuild examples/recipes/signin/{page.jsx,index.html} --bundle --format=esm --jsx=automatic --loader:.html=copy --log-level=warning --outdir="$2"
	;;
offline)
	node_modules/.bin/esbuild test/examples/offline/{page.tsx,index.html} --bundle --format=esm --jsx=automatic --loader:.html=copy --log-level=warning --outdir="$2"
	# The package ws is CommonJS, and needs "require".
	node_modules/.bin/esbuild test/examples/offline/workload.ts --bundle --platform=node --format=esm --log-level=warning --outfile="$2/workload.mjs" \
		--banner:js='import { createRequire } from "node:module"; const require = createRequire(import.meta.url);'
	;;
publish) # from a copy, so that the version comes from the tag alone
	tag=${2:?name the tag, such as v0.1.0}
	mkdir "$out/package"
	cp -R clients/typescript/{dist,package.json} LICENSE "$out/package"
	# Outside the repository, relative links lead nowhere.
	sed -e '/^## Development$/,$d' -e "s|](\.\./\.\./|](https://github.com/rocketcycle/rocketcycle/blob/$tag/|g" \
		clients/typescript/README.md >"$out/package/README.md"
	cd "$out/package"
	npm pkg set "version=${tag#v}"
	npm pkg delete scripts devDependencies
	# "npm install" takes the version that is marked as the latest, which must not be a prerelease.
	channel=latest
	[[ $tag != *-* ]] || channel=next
	npm publish --tag "$channel" "${@:3}"
	;;
esac
