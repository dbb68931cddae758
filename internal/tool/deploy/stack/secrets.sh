# shellcheck shell=sh
# Reads and replaces a server's secrets.
set -eu

case $1 in
list)
	cd secrets
	find . -path ./.new -prune -o -type f -exec sha256sum {} +
	;;
install) # replaces the secrets with the archive in the input
	cd secrets
	rm -rf .new && mkdir .new
	trap 'rm -rf .new' EXIT
	tar -x -m -C .new
	# An archive that was cut off between two files would look like the removal of the rest.
	(cd .new && sha256sum --check --quiet .deployed && rm .deployed)
	sync -f .
	find . -path ./.new -prune -o -type f -print | while IFS= read -r file; do
		[ -f ".new/$file" ] || rm "$file"
	done
	find . -mindepth 1 -type d -empty -delete
	# The running program reloads some of the files, so each is replaced by a rename.
	(cd .new && find . -type f) | while IFS= read -r file; do
		mkdir -p "${file%/*}"
		mv -f ".new/$file" "$file"
	done
	sync -f .
	;;
certify) # NETWORK installs the certificates in the input, unless the server has some for that network
	cd tls
	if [ "$(cat network 2>/dev/null)" = "$2" ]; then
		cat >/dev/null
		exit
	fi
	rm -f network
	tar -x -m -p --no-same-owner
	sync -f .
	echo "$2" >network
	;;
*)
	echo "unknown command $1" >&2
	exit 2
	;;
esac
