#!/usr/bin/env bash
# Creates the files that connect the processes, in a new directory: a gossip key, and a certificate
# for the tunnel that is valid for ten years. The CA's key is discarded, so it signs nothing else.
set -euo pipefail
usage="usage: peer-keys.sh PLATFORM.ENVIRONMENT DIRECTORY"
name=${1:?$usage}
# The openssl of macOS is LibreSSL, which lacks some of the options below.
if [[ $(openssl version) != "OpenSSL "[3-9]* ]]; then
	echo 'peer-keys.sh needs OpenSSL 3 or newer; on macOS, run "brew install openssl"' >&2
	exit 1
fi
umask 077
mkdir "${2:?$usage}"
cd "$2"

# Without the system's configuration, which may be missing, the certificates have only the extensions below.
export OPENSSL_CONF=/dev/null
new=(-x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650)
openssl rand -base64 32 >gossip.keys
openssl req "${new[@]}" -subj "/CN=peers" -keyout ca.key -out ca.crt \
	-addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,keyCertSign
openssl req "${new[@]}" -subj "/CN=$name" -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
	-addext "subjectAltName=DNS:$name" -addext extendedKeyUsage=serverAuth,clientAuth -addext basicConstraints=CA:FALSE
rm ca.key
