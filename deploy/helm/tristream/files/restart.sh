#!/bin/sh
# Restarts the outdated ones among these pods one at a time, and fails at the first that does not become whole.
# A ready pod may have fallen behind since its start, so the node is asked too.
#
#   NODES_DOMAIN=DOMAIN restart.sh NAMESPACE SECONDS POD...
set -eu
# As process 1, the shell would ignore this signal, and a deleted job would go on evicting pods.
trap 'exit 143' TERM
namespace=$1 limit=$2 domain=${NODES_DOMAIN:?}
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

# The image need not have another HTTP client than kubectl, which sends no credentials without TLS.
is_whole() {
    [ "$(get pod "$1" "$ready")" = True ] \
        && kubectl --server "http://$1.$domain:4567" --request-timeout 10s get --raw '/readyz?whole' >/dev/null
}

is_back() {
    [ "$(get pod "$1" "$revision $ready")" = "$wanted True" ] && is_whole "$1"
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
    await "$name is up to date, or can stop because all other nodes are whole and the guard is ready" evict_if_outdated "$name"
    await "$name is back and whole" is_back "$name"
done
echo "all nodes are up to date and whole"
