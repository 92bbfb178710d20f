#!/usr/bin/env bash
# Installs kactor on an Ubuntu runner, and creates a local cluster as the runner's user. action.yml lists the inputs.
set -euo pipefail

if [ -n "$INPUT_URL" ]; then
  bin=$RUNNER_TEMP/kactor-bin
  mkdir -p "$bin"
  curl -fsSL -o "$bin/kactor" -- "${INPUT_URL%#sha256=*}"
  if ! sha256sum --check --quiet <<<"${INPUT_SHA256:-${INPUT_URL##*#sha256=}}  $bin/kactor"; then
    echo "the input sha256, or what follows #sha256= in url, must be the checksum of the file at url" >&2
    exit 1
  fi
  chmod +x "$bin/kactor"
  PATH=$bin:$PATH
  echo "$bin" >>"$GITHUB_PATH"
fi

if ! PATH=$PATH:/usr/sbin hash pasta newuidmap nft 2>/dev/null; then
  sudo apt-get update -q
  sudo apt-get install -qy passt uidmap nftables
fi
restriction=kernel.apparmor_restrict_unprivileged_userns
if [ "$(sysctl -n $restriction 2>/dev/null)" = 1 ]; then sudo sysctl -w $restriction=0; fi

if [ "$INPUT_INSTALL_ONLY" != true ]; then
  read -ra args <<<"${INPUT_ARGS//$'\n'/ }"
  kactor cluster create "$INPUT_CLUSTER_NAME" --nodes "$INPUT_NODES" --timeout "$INPUT_WAIT" "${args[@]}"
fi
