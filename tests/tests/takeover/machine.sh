#!/usr/bin/env bash
# A machine in namespaces of its own, with k3s' layout and stand-ins for k3s and systemd. It changes nothing outside.
#
# Each line of stdin names a script to run in it. The output goes to NAME.out, and then the exit code to NAME.code.
# Environment: NODE_NAME, NODE_IP, ROLE (server or agent), and what k3s.sh needs.
set -euo pipefail
# shellcheck source=/dev/null
source node.sh

install_k3s() {
  local k3s=$K3S_DIR
  mkdir -p "$k3s/agent" "$k3s/data/0a1b/bin" /etc/rancher/k3s /run/units
  cp "$(command -v containerd-shim-runc-v2)" "$k3s/data/0a1b/bin"
  [ "$ROLE" = server ] || echo "data-dir: $k3s" >/etc/rancher/k3s/config.yaml
  cp -r images "$k3s/agent/"
  cp "keys/$NODE_NAME.crt" "$k3s/agent/client-kubelet.crt"
  if [ "$ROLE" = server ]; then
    mkdir -p "$k3s/server/db/etcd" "$k3s/server/tls"
    cp keys/{server-ca,client-ca}.{crt,key} keys/service.key keys/serving-kube-apiserver.crt "$k3s/server/tls"
    printf '%s-0a1b2c3d' "$NODE_NAME" >"$k3s/server/db/etcd/name"
    cp keys/admin.yaml /etc/rancher/k3s/k3s.yaml
  fi
}

run_machine() {
  export PATH=$PWD/bin:$PATH MACHINE_DIR=$PWD K3S_DIR=/var/lib/rancher/k3s
  [ "$ROLE" = server ] || K3S_DIR=/var/lib/ssd/cluster
  install_k3s
  while read -r script; do
    {
      code=0
      bash -e "$script" >"$script.out" 2>&1 || code=$?
      echo "$code" >"$script.code"
    } </dev/null &
  done
}

run_isolated run_machine
