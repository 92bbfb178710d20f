#!/usr/bin/env bash
# Does with kactor what helm/kind-action does with kind. action.yml lists the inputs.
set -euo pipefail

INPUT_INSTALL_ONLY=true "$(dirname "$0")/../cluster/create.sh"
bin=$RUNNER_TEMP/kactor-bin
PATH=$bin:$PATH
kactor cluster link-kind "$bin"
[ -n "$INPUT_URL" ] || echo "$bin" >>"$GITHUB_PATH"

for input in version kubectl_version registry_image registry_name registry_port registry_enable_delete; do
  variable=INPUT_${input^^}
  [ -z "${!variable:-}" ] || echo "::warning::the input $input has no effect with kactor"
done
if [ "${INPUT_CLOUD_PROVIDER:-}" = true ]; then
  echo "::warning::LoadBalancer Services get the nodes' addresses, which the runner reaches only by extraPortMappings"
fi

[ "${INPUT_INSTALL_ONLY:-}" != true ] || exit 0
name=${INPUT_CLUSTER_NAME:-chart-testing}
kind create cluster --name="$name" --wait="${INPUT_WAIT:-60s}" --config="${INPUT_CONFIG:-}" \
  --image="${INPUT_NODE_IMAGE:-}" --kubeconfig="${INPUT_KUBECONFIG:-}"
if [ "${INPUT_REGISTRY:-}" = true ]; then
  port=$(kactor cluster list | awk -v name="$name" '$1 == name { print $NF }')
  echo "LOCAL_REGISTRY=localhost:$port" >>"$GITHUB_OUTPUT"
fi
