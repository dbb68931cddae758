# shellcheck shell=bash
# Uses the compose stack in the three ways that docker/README.md describes, on the same
# volumes. scenario.sh sources this file.
# shellcheck disable=SC2154 # engine.sh sets build_options

# prints WANT COMMAND... succeeds if the command succeeds and prints WANT.
prints() {
	local got
	got=$("${@:2}") || return
	[ "$got" = "$1" ] && return
	echo "${*:2}: got \"$got\", want \"$1\"" >&2
	return 1
}

compose() { "$COMPOSE" --ansi never --file docker/compose/kafka_pg/compose.yaml --file test/compose/override.yaml "$@"; }
up() { quietly compose up --detach --wait --wait-timeout 600; }
rpg() { "$WORK/rpg" "$@"; }
# inside SERVICE ARGUMENT... runs rpg in the container of a service.
inside() { compose exec -T "$1" rpg "${@:2}" --file /etc/rpg/platform.yaml; }
sql() { psql --no-psqlrc --tuples-only --no-align "postgres://rpg:rpg@127.0.0.1:$1" --command "$2"; }
status_of() { curl --silent --output /dev/null --write-out '%{http_code}' "http://127.0.0.1:$1"; }
query() { curl --silent --fail http://127.0.0.1:9090/api/v1/query --data-urlencode "query=$1" | jq --raw-output ".data.result[] | $2"; }

# alerts prints the names of the alerts, except for the warning that this stack authenticates nobody.
alerts() {
	curl --silent --fail http://127.0.0.1:9090/api/v1/alerts |
		jq --raw-output '.data.alerts[].labels | select(.reason != "unauthenticated") | .alertname'
}

# trade N makes the Nth trade, in which Brock pays 5 gold. Repeating it has no effect.
trade() { eventually rpg edge trade lhs=brock lhs.gold=5 rhs=thora rhs.faction_0=1 --idempotency-key "trade-$1"; }

gold_at_edge() {
	local id
	for id in brock thora; do
		rpg edge read character "id=$id" --json | jq --raw-output '.currency.gold' || return
	done
}

# expect_trades N DATABASE... checks that the edge and the databases show exactly N trades.
expect_trades() {
	local want=$((1000 - 5 * $1))$'\n'$((5 * $1)) database
	eventually prints "$want" gold_at_edge
	for database in "${@:2}"; do
		eventually prints "$want" sql "$database" "SELECT currency->>'gold' FROM character ORDER BY id"
	done
}

# expect_admin_api checks that the portal serves the admin API, and that the edge does not.
expect_admin_api() {
	eventually prints 200 status_of 11373/v1/platform/status
	eventually rpg status --nodes --edge 127.0.0.1:11374
	prints 404 status_of 11370/v1/platform/status
}

# expect_monitoring N checks that Prometheus scrapes N processes, and that no other alert is
# firing or pending.
expect_monitoring() {
	eventually prints "$1" query 'count(rkcy_platform_version)' '.value[1]'
	eventually prints 1 query 'max(rkcy_problems{reason="unauthenticated"})' '.value[1]'
	eventually prints '' alerts
}

diagnose() {
	compose ps --all
	compose logs --tail 30
}

step 'build the images'
quietly docker/images/build.sh kafka -- "${build_options[@]}" --build-arg KAFKA_IMAGE=localhost/stand-in/kafka
quietly docker/images/build.sh rpg -- "${build_options[@]}" --build-arg GO_IMAGE=localhost/stand-in/golang \
	--build-arg BASE_IMAGE=localhost/stand-in/debian --build-arg POSTGRES_IMAGE=localhost/stand-in/postgres
container=$("$ENGINE" create rocketcycle/rpg:dev)
"$ENGINE" cp "$container:/usr/local/bin/rpg" "$WORK/rpg"
quietly "$ENGINE" rm "$container"

step 'servers in containers, the rpg on the host'
up
quietly rpg platform update
RPG=$WORK/rpg quietly examples/rpg/db/init.sh
"$WORK/rpg" run --metrics-listen 0.0.0.0:11372 --ready-file "$WORK/ready" >"$WORK/rpg.log" 2>&1 &
host=$!
eventually test -s "$WORK/ready"
eventually prints 200 status_of 11372/metrics
eventually rpg edge create player id=player username=brock01 --idempotency-key player
eventually rpg edge create character id=brock player_id=player fullname=Brock currency.gold=1000 --idempotency-key brock
eventually rpg edge create character id=thora player_id=player fullname=Thora currency.faction_0=10 --idempotency-key thora
trade 1
expect_trades 1 5432/rpg
kill "$host"
wait "$host"

step 'the rpg in a container, with a second database'
export COMPOSE_PROFILES=rpg
up
trade 2
expect_trades 2 5432/rpg 5433/rpg
expect_admin_api
eventually inside rpg status
expect_monitoring 1

step 'take a backup'
quietly inside rpg db backup /backups/first --wait 3m
quietly compose cp rpg:/backups/first "$WORK/backup"
test -s "$WORK/backup/manifest.json"
trade 3

step 'replace all containers, and run each role separately'
quietly compose stop rpg
eventually prints PlatformDown alerts
quietly compose down
export COMPOSE_PROFILES=roles
up
trade 3
expect_trades 3 5432/rpg 5433/rpg
expect_admin_api
eventually inside rpg-admin status --deep
expect_monitoring 5

step 'kill the active processor'
eventually prints 1 query 'count(rkcy_standby_partitions > 0)' '.value[1]'
active=$(query 'sum by (instance) (rkcy_partitions_owned) > 0' '.metric.instance')
for container in $(compose ps --quiet rpg-process); do
	if [ "$("$ENGINE" inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$container"):11372" = "$active" ]; then
		quietly "$ENGINE" stop -t 0 "$container"
	fi
done
prints 1 eval 'compose ps --quiet rpg-process | wc --lines'
trade 4
expect_trades 4 5432/rpg 5433/rpg

step 'lose the primary database, and restore the backup'
quietly sql 5432/postgres 'DROP DATABASE rpg WITH (FORCE)'
quietly sql 5432/postgres 'CREATE DATABASE rpg'
quietly inside rpg-admin db restore /backups/first
trade 5
expect_trades 5 5432/rpg 5433/rpg
eventually inside rpg-admin status

step 'remove the stack'
quietly compose down --volumes
