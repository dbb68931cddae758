# shellcheck shell=sh
# Copies the backups to the bucket, as one snapshot of restic each. Its image has BusyBox, not the GNU tools.
set -eu

# An editor may have added a byte order mark or a carriage return.
AWS_ACCESS_KEY_ID=$(LC_ALL=C tr -cd '!-~' <secrets/bucket.id)
AWS_SECRET_ACCESS_KEY=$(LC_ALL=C tr -cd '!-~' <secrets/bucket.secret)
export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY RESTIC_PASSWORD_FILE="$PWD/secrets/backups.password"
export RESTIC_CACHE_DIR=/tmp/restic TZ=UTC
cd backups

# open creates the repository, unless it exists. Without the timeout, restic would retry a wrong address for 15 minutes.
open() {
	timeout 120 restic cat config >/dev/null && return
	[ $? = 10 ] && restic init >&2
}

# copy uploads the backups that the bucket lacks, and expires the old ones there. "set -e" does not apply in here.
copy() {
	mkdir -p .uploaded
	uploaded=
	for manifest in 2*/manifest.json; do
		name=${manifest%/*}
		if [ ! -e "$manifest" ] || [ "$(cat ".uploaded/$name" 2>/dev/null)" = "$RESTIC_REPOSITORY" ]; then
			continue
		fi
		[ -n "$uploaded" ] || open || return
		taken=$(date -r "$manifest" '+%F %T')
		(cd "$name" && restic backup --quiet --tag "$name" --time "$taken" .) || return
		uploaded="$uploaded $name"
		newest=$manifest
	done
	[ -n "$uploaded" ] || return 0
	# A backup counts as copied only once the old ones are gone, so that "status" also notices if they stay. An erasure
	# relies on that, and by default, restic would keep some of their data.
	restic unlock --quiet && restic forget --quiet --group-by '' --keep-within 7d --prune --max-unused 0 || return
	for name in $uploaded; do
		echo "$RESTIC_REPOSITORY" >".uploaded/$name"
	done
	touch -r "$newest" .copied
	find .uploaded -type f -mtime +30 -exec rm {} +
}

# The lock keeps a backup from expiring while it is read.
locked_copy() { (flock 9 && copy) 9>.lock; }

case $1 in
copy)
	locked_copy
	;;
repeat)
	while sleep 60; do
		locked_copy || sleep 540
	done
	;;
list)
	shift
	open
	restic snapshots --compact "$@"
	;;
get) # [NAME] fetches the newest backup, or the one with that name
	rm -rf .restore
	timeout 120 restic cat config >/dev/null
	restic restore --quiet latest ${2:+--tag "$2"} --target .restore
	;;
*)
	echo "unknown command $1" >&2
	exit 2
	;;
esac
