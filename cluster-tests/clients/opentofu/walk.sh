#!/usr/bin/env bash
# Lets OpenTofu create, change and destroy the resources of main.tf. After each step, a plan must find that the cluster has
# exactly what the configuration says. See ../README.md for what all smoke tests have in common.
set -euo pipefail
kit=$PWD
PATH=$kit/env/bin:$PATH

# One endpoint must be enough for all services.
: "${AWS_ENDPOINT_URL:?must name a node, or the provider would call AWS}"
unset "${!AWS_ENDPOINT_URL_@}"
# The provider must not probe EC2's metadata address. OpenTofu must install it from the local mirror, and contact no
# registry and no update service.
export AWS_EC2_METADATA_DISABLED=true CHECKPOINT_DISABLE=1 TF_IN_AUTOMATION=1 TF_INPUT=0 TF_CLI_ARGS=-no-color
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cp "$kit/main.tf" .
export TF_CLI_CONFIG_FILE=$work/tofurc
cat >tofurc <<END
provider_installation {
  filesystem_mirror { path = "$kit/env/plugins" }
}
END

export TF_VAR_stream=$1

fail() {
    echo "$@" >&2
    exit 1
}

# Standard output belongs to the protocol of the smoke tests, so a command's output is shown only if it fails.
run() {
    tofu "$@" >log 2>&1 || fail "$(cat log)"$'\n'"tofu $* failed"
}

# The plan reads every resource from the cluster, and its status is 2 if anything differs.
apply() {
    run apply -auto-approve
    run plan -detailed-exitcode
}

run init
echo "version $(tofu version | sed -n 's/^OpenTofu v//p; s/^+ provider .* v/provider /p' | paste -sd ' ')"

echo "step create an encrypted stream with tags and a consumer"
export TF_VAR_shards=3 TF_VAR_retention_hours=24 TF_VAR_tags='{ team = "orders", stage = "test" }'
apply

echo halfway
read -r || true

echo "step change the shards, the retention and the tags"
export TF_VAR_shards=4 TF_VAR_retention_hours=48 TF_VAR_tags='{ team = "billing", owner = "ops" }'
apply

echo "step destroy both"
cp terraform.tfstate before.tfstate
run destroy -auto-approve
# With the earlier state, the provider asks the cluster for both resources.
cp before.tfstate terraform.tfstate
run plan
grep -q '^Plan: 2 to add, 0 to change, 0 to destroy' log || fail "$(cat log)"$'\n'"something was not destroyed"
