# shellcheck shell=sh
# Keeps a server's backups. Each is a directory named after its time, and none is ever overwritten.
#
# This is a script, not a command of the program, because it must also work with the version that a rollback returns to.
set -eu
cd backups

# take SUFFIX OPTION... takes a backup, and prints its name.
take() {
	name=$(date -u +%FT%H%M%SZ)$1
	shift
	new=$(mktemp -d "$PWD/unfinished-XXXXXX")
	if ! { "$PROGRAM" db backup "$new" "$@" >&2 && mv -T "$new" "$name" && sync -f "$name"; }; then
		rm -rf "$new"
		return 1
	fi
	echo "$name"
	# The copy to the bucket holds this lock. If it is running, the next backup makes up for this.
	if flock -n 9; then expire; fi 9>.lock
}

# expire removes the backups that are a week old, which an erasure relies on. Of today's regular ones, it keeps the first
# and the last, so that a short interval cannot fill the disk.
expire() {
	find . -mindepth 1 -maxdepth 1 \( -name .restore -o ! -name '.*' \) -mtime +6 -exec rm -r {} +
	find . -mindepth 1 -maxdepth 1 -name "$(date -u +%F)T*Z" | sort | sed '1d;$d' | xargs -r rm -r
}

# is_due SECONDS succeeds if the current interval has no backup. A day's interval begins at midnight in UTC.
is_due() {
	! find . -maxdepth 2 -path './2*/manifest.json' -newermt "@$(($(date +%s) / $1 * $1))" | grep -q .
}

case $1 in
take)
	shift
	take "$@"
	;;
repeat) # this also makes up for a backup that has failed, or was due while the server was off
	while sleep 60; do
		if is_due "$2"; then take '' || sleep 540; fi
	done
	;;
list)
	date '+now %s'
	df -P . | sed -nE 's/.* ([0-9]+)% .*/used \1/p'
	[ ! -e .copied ] || date -r .copied '+copied %s'
	[ ! -e .restored ] || echo 'restored 1'
	for manifest in 2*/manifest.json; do
		[ -e "$manifest" ] || continue
		name=${manifest%/*}
		echo "backup $(date -r "$manifest" +%s) $name $(cat "$name/release" 2>/dev/null)"
	done
	;;
release) # NAME IMAGE records in a backup that the version which took it is being replaced
	echo "$3 $(date -u +%FT%T.%NZ)" >"$2/release"
	sync -f "$2"
	;;
send)
	tar -c -C "$2" .
	;;
copied) # the time of this file is that of the newest backup that has left the server
	touch -r "$2/manifest.json" .copied
	;;
receive)
	rm -rf .restore && mkdir .restore
	tar -x -m -C .restore
	;;
restored)
	touch .restored
	rm -rf .restore
	sync -f .
	;;
*)
	echo "unknown command $1" >&2
	exit 2
	;;
esac
