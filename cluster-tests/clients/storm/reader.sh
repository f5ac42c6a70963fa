#!/usr/bin/env bash
# Starts Reader.java. The spout has no endpoint setting, so this replaces the SDK's table.
set -euo pipefail
table=$HOME/com/amazonaws/partitions/override
mkdir -p "$table"
cat >"$table/endpoints.json" <<END
{"version": 3, "partitions": [{
  "partition": "aws", "regionRegex": ".*", "dnsSuffix": "localhost",
  "defaults": {"hostname": "${WALK_TLS_URL#https://}", "protocols": ["https"]},
  "regions": {"us-east-1": {"description": "Tristream"}},
  "services": {"kinesis": {"endpoints": {"us-east-1": {}}}}}]}
END
options=("-Djava.io.tmpdir=$HOME" "-Dstorm.log.dir=$HOME")
# The lab provides a trust store only for a secured cluster.
[ -n "${AWS_CA_BUNDLE:-}" ] || options+=(-Dcom.amazonaws.sdk.disableCertChecking=true)
# Storm looks up its own host, and the namespace has no DNS.
exec unshare --uts sh -c 'hostname localhost && exec "$@"' sh \
    env/bin/java "${options[@]}" -cp "$HOME:target/classes:target/dependency/*" Reader "$@"
