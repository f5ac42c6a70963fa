#!/bin/bash
# Fails if a node at one of these addresses is ready, but not whole. The disruption budget counts the other nodes itself.
# For `helm install --wait`, it also fails while two nodes are not ready, when the budget allows no eviction anyway.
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
    if succeeds "$1" '/readyz?whole'; then
        echo "$1 is whole"
    elif succeeds "$1" '/readyz?node'; then
        echo "$1 is not whole"
    fi
}

export -f succeeds check
# shellcheck disable=SC2016
states=$(for address; do timeout 12 bash -c 'check "$0"' "$address" & done; wait)
whole=$(echo "$states" | grep -c 'is whole')
echo "$whole of $# nodes are whole"
! echo "$states" | grep 'is not whole' && ((whole >= $# - 1))
