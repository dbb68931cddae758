# shellcheck shell=bash
# Makes stand-ins for the images that the stack would pull, from the packages of this
# machine. scenario.sh sources this file.

# closure prints the given packages, Debian's essential ones, and all that they depend on.
closure() {
	dpkg-query --show --showformat='${db:Status-Status}\t${Package}\t${Essential}\t${Provides}\t${Pre-Depends},${Depends}\n' |
		awk -F '\t' -v wanted="$*" '
			function visit(name,    n, i, m, j, needs, choices) {
				if (!(name in depends)) name = provider[name]
				if (name == "" || seen[name]++) return name != ""
				print name
				n = split(depends[name], needs, ",")
				for (i = 1; i <= n; i++) {
					m = split(needs[i], choices, "|")
					for (j = 1; j <= m && !visit(choices[j]); j++) {}
				}
				return 1
			}
			$1 == "installed" {
				gsub(/\([^)]*\)|:any| /, "")
				depends[$2] = $5
				if ($3 == "yes") wanted = wanted " " $2
				for (i = split($4, names, ","); i > 0; i--) provider[names[i]] = $2
			}
			END { for (i = split(wanted, names, " "); i > 0; i--) visit(names[i]) }'
}

# stand_in NAME PACKAGES INSTRUCTION... imports the image localhost/stand-in/NAME. It has the
# files of the packages and those in $WORK/NAME, and is configured by the Dockerfile
# instructions.
stand_in() {
	local name=$1 packages=$2 root=$WORK/$1 changes=() dir instruction
	shift 2
	for instruction; do
		changes+=(--change "$instruction")
	done
	mkdir -p "$root/etc"
	install -d -m 1777 "$root/tmp"
	printf '%s\n' root:x:0:0::/root:/bin/sh postgres:x:999:999::/:/bin/sh appuser:x:1000:1000::/:/bin/sh >"$root/etc/passwd"
	printf '%s\n' root:x:0: postgres:x:999: appuser:x:1000: >"$root/etc/group"
	for dir in bin lib lib64 sbin; do
		ln -s "usr/$dir" "$root/$dir"
	done
	closure "$packages" | grep -v '^libllvm' | xargs dpkg-query --listfiles |
		sed -nE '\#^/(\.|dev|proc|sys|run|tmp|var|usr/share/(doc|info|locale|man))(/|$)#d; s#^/(bin|lib|lib64|sbin)(/|$)#/usr&#; s#^/##p' |
		sort -u | while IFS= read -r file; do
		if [ -e "/$file" ] && [ ! -e "$root/$file" ]; then
			echo "$file"
		fi
	done >"$root.files"
	tar --create --numeric-owner --directory "$root" . --directory / --no-recursion --files-from "$root.files" |
		"$ENGINE" import "${changes[@]}" - "localhost/stand-in/$name" >/dev/null 2>>"$WORK/engine.log"
	rm -rf "$root"
}

# make_web_stand_ins imports the stand-ins that only a project needs. Node.js may have libraries of its own, which the
# project's Dockerfile would not copy, so the program itself goes into the stand-in for Go.
make_web_stand_ins() {
	local node applet
	node=$(readlink -f "$(command -v node)")
	mkdir -p "$WORK/golang/opt/node" "$WORK"/node/usr/local/{bin,lib/node_modules}
	{ echo "$node"; ldd "$node" | sed -nE 's/.* => (\S+) .*/\1/p'; } | xargs cp --parents --target-directory="$WORK/golang/opt/node"
	printf '#!/bin/sh\nexec /opt/node%s "$@"\n' "$node" | install /dev/stdin "$WORK/node/usr/local/bin/node"
	cp -RL "$(dirname "$(readlink -f "$(command -v npm)")")/.." "$WORK/node/usr/local/lib/node_modules/npm"
	stand_in node ''

	install -D "$WORK/caddy.bin" "$WORK/caddy/usr/local/bin/caddy"
	mkdir "$WORK/caddy/data"
	stand_in caddy '' "ENV PATH=$path" 'ENV XDG_DATA_HOME=/data'

	install -D "$WORK/restic.bin" "$WORK/restic/usr/local/bin/restic"
	for applet in $(busybox --list); do # the real image has no GNU tools
		ln -s /bin/busybox "$WORK/restic/usr/local/bin/$applet"
	done
	stand_in restic busybox "ENV PATH=$path" # Debian's BusyBox lacks flock
}

# make_stand_ins SCENARIO VARIABLE... imports the stand-ins for a scenario. The variables are the environment of Go.
make_stand_ins() {
	local scenario=$1 path=/usr/local/bin:/usr/sbin:/usr/bin goroot java major
	shift
	if [ "$scenario" = product ]; then
		make_web_stand_ins
		set -- "$@" npm_config_cache=/opt/npm-cache npm_config_offline=true "npm_config_registry=$(npm config get registry)"
	else
		stand_in prometheus 'prometheus wget' "ENV PATH=$path" 'ENTRYPOINT ["prometheus"]'
	fi

	stand_in debian '' "ENV PATH=$path"

	goroot=$(go env GOROOT)
	mkdir -p "$WORK/golang$goroot"
	cp -RL "$goroot"/{VERSION,go.env,bin,lib,pkg,src} "$WORK/golang$goroot"
	install -D -m 644 {,"$WORK/golang"}/etc/ssl/certs/ca-certificates.crt
	stand_in golang 'gcc libc6-dev make' "ENV PATH=$goroot/bin:$path" "${@/#/ENV }"

	major=$(closure postgresql | sed -nE 's/^postgresql-([0-9]+)$/\1/p')
	install -D test/compose/stand-ins/postgres "$WORK/postgres/usr/local/bin/docker-entrypoint.sh"
	install -d -o 999 -g 999 "$WORK"/postgres/var/{lib/postgresql/data,run/postgresql}
	stand_in postgres postgresql "ENV PATH=/usr/lib/postgresql/$major/bin:$path" "ENV PG_MAJOR=$major" \
		'ENV PGDATA=/var/lib/postgresql/data' 'ENTRYPOINT ["docker-entrypoint.sh"]'

	java=$(readlink -f /usr/lib/jvm/default-java)
	install -d -o 1000 -g 1000 "$WORK"/kafka/{opt/kafka/{config,libs},mnt/shared/config,var/lib/kafka/data}
	xargs --arg-file="$WORK/jars" --delimiter='\n' install -m 644 --target-directory="$WORK/kafka/opt/kafka/libs"
	install -D test/compose/stand-ins/kafka "$WORK/kafka/etc/kafka/docker/run"
	install -D test/compose/stand-ins/kafka-api-versions "$WORK/kafka/opt/kafka/bin/kafka-broker-api-versions.sh"
	touch "$WORK"/kafka/etc/kafka/docker/{server.properties,log4j2.yaml,tools-log4j2.yaml}
	stand_in kafka 'default-jre-headless libeatmydata1' "ENV PATH=$java/bin:$path" 'USER appuser' 'CMD ["/etc/kafka/docker/run"]'
}
