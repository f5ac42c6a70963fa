#!/bin/sh
# Restarts the outdated ones among these pods one at a time, and fails at the first that does not become whole.
# A pod is ready exactly when its node is whole.
#
#   restart.sh NAMESPACE SECONDS POD...
set -eu
namespace=$1 limit=$2
shift 2
pods=$*

get() {
    kubectl --namespace "$namespace" get "$1" "$2" --ignore-not-found --output "jsonpath=$3"
}

# await WHAT COMMAND...
await() {
    what=$1 deadline=$(($(date +%s) + limit))
    shift
    echo "waiting until $what"
    until "$@"; do
        if [ "$(date +%s)" -ge "$deadline" ]; then
            echo "gave up after $limit s of waiting until $what; no further pod is restarted" >&2
            exit 1
        fi
        sleep 1
    done
}

is_observed() {
    generations=$(get statefulset "$1" '{.metadata.generation} {.status.observedGeneration}') \
        && [ -n "$generations" ] && [ "${generations% *}" = "${generations#* }" ]
}

# A pod that is stopping can still be ready.
ready='{.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}'
revision='{.metadata.labels.controller-revision-hash}'

is_whole() {
    [ "$(get pod "$1" "$ready")" = True ]
}

is_back() {
    [ "$(get pod "$1" "$revision $ready")" = "$wanted True" ]
}

# Unlike a deletion, an eviction respects the disruption budget, even while a machine is being drained.
evict_if_outdated() {
    found=$(get pod "$1" "$revision") || return 1
    # A pod that has just been added may not exist yet.
    [ -n "$found" ] || return 1
    [ "$found" != "$wanted" ] || return 0
    for other in $pods; do
        [ "$other" = "$1" ] || is_whole "$other" || return 1
    done
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$1" \
        | kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - >/dev/null
}

# A pod that is not whole goes first: the others cannot stop before it is back, and this may be the upgrade that repairs it.
order=
for name in $pods; do
    await "Kubernetes has seen the change of ${name%-*}" is_observed "${name%-*}"
    if is_whole "$name"; then order="$order $name"; else order="$name $order"; fi
done

for name in $order; do
    wanted=$(get statefulset "${name%-*}" '{.status.updateRevision}')
    await "$name is up to date, or can stop because all other nodes are whole" evict_if_outdated "$name"
    await "$name is back and whole" is_back "$name"
done
echo "all nodes are up to date and whole"
