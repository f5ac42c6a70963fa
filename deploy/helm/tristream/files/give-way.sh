#!/bin/bash
# The process of the guard. It has its pod replaced once one of these nodes has lost its address for half a minute.
#
# An evicted node with a local volume cannot return before the drain of its machine ends. The budget then refuses to evict
# the guard, so a guard on that machine would block the drain forever. A kubelet ignores the budget when it evicts a pod
# whose volume exceeds its size limit, and that takes no permissions. `unhealthyPodEvictionPolicy: AlwaysAllow` is no
# alternative, because a waiting drain would then take a second node as soon as that one fails a probe.
#
#   give-way.sh FILE HOST...
set -u
trap 'exit 0' TERM
declare -A seen
while :; do
    missing=
    for host in "${@:2}"; do
        if getent ahosts "$host" >/dev/null; then
            seen[$host]=$SECONDS
        elif ((SECONDS - ${seen[$host]-$SECONDS} >= 30)); then
            missing=$host
        fi
    done
    if [ -z "$missing" ]; then
        rm -f "$1"
    elif [ ! -e "$1" ]; then
        echo "$missing has no address, so this pod gives way to a possible drain"
        head -c 2097152 /dev/urandom >"$1"
    fi
    sleep 5 &
    wait
done
