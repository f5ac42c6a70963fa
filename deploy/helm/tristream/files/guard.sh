#!/bin/bash
# Fails if a node at one of these addresses is ready, but not whole. The disruption budget counts the other nodes itself.
#
#   guard.sh HOST:PORT...
set -u

# The images of releases up to 0.7.0 have no curl.
succeeds() (
    exec 3<>"/dev/tcp/${1%:*}/${1##*:}" \
        && printf 'GET %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' "$2" >&3 \
        && read -r -t 5 _ status _ <&3 \
        && [ "$status" = 200 ]
) 2>/dev/null

check() {
    succeeds "$1" '/readyz?whole' || ! succeeds "$1" /readyz || echo "$1 is not whole"
}

export -f succeeds check
# shellcheck disable=SC2016
lagging=$(for address; do timeout 12 bash -c 'check "$0"' "$address" & done; wait)
echo "$lagging"
[ -z "$lagging" ]
