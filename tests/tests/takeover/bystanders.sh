#!/usr/bin/env bash
# Usage: bystanders.sh create|check, on a machine of machine.sh, before and after its takeover.
# It adds what a takeover must spare, such as another containerd's container, and what it could easily miss.
set -euxo pipefail
socket=/run/other/containerd.sock bundles=/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io
leases=/var/lib/cni/networks/other

# add_port_rule CHAIN CONTAINER_ID: as the plugin portmap writes it.
add_port_rule() {
  iptables-nft -t nat -N "$1"
  iptables-nft -t nat -A CNI-HOSTPORT-DNAT -m comment --comment "dnat name: \"other\" id: \"$2\"" -j "$1"
}

is_running() { grep -qs '^State:.[^Z]' "/proc/$1/status"; }

create() {
  containerd --config containerd.toml --root /var/lib/other --state /run/other --address "$socket" &>other.log &
  until ctr --address "$socket" images import app.tar; do sleep 0.5; done
  ctr --address "$socket" run --detach --null-io --pid-file other.pid "$(ctr --address "$socket" images list -q | head -1)" other

  local files=("$bundles"/*/init.pid) id
  id=$(basename "$(dirname "${files[0]}")")
  mkdir -p "$leases"
  echo "$id" >"$leases/10.88.0.2"
  echo podman >"$leases/10.88.0.3"
  iptables-nft -t nat -N CNI-HOSTPORT-DNAT
  add_port_rule CNI-DN-k3s "$id"
  add_port_rule CNI-DN-podman podman
  ip netns add mine

  local cgroup
  cgroup=$(awk -F: '$2 == "pids" || $2 == "" { print $2 $3; exit }' "/proc/$(<"${files[0]}")/cgroup")
  sh -c 'echo $$ >"$0/cgroup.procs"; ! kactor takeover --yes 2>&1' "/sys/fs/cgroup/$cgroup" | grep 'it would kill'

  systemctl stop k3s
  mkdir volume
  echo kept >volume/data
  for dir in pods/gone plugins/gone; do mount --mkdir --bind volume "/var/lib/kubelet/$dir"; done
  awk 1 "${files[@]}" >k3s.pids
  pgrep -f "$K3S_DIR/data/.*/containerd-shim" >>k3s.pids
  # Without containerd, this shim's containers go on as children of PID 1.
  kill -KILL "$(tail -1 k3s.pids)"
}

check() {
  is_running "$(<other.pid)"
  while read -r pid; do
    if is_running "$pid"; then exit 1; fi
  done <k3s.pids
  if grep -E ' /run/k3s/| /run/netns/cni-|/gone ' /proc/self/mounts || ip link show cni0; then exit 1; fi
  [ "$(<volume/data)" = kept ]
  [ "$(ls "$leases")" = 10.88.0.3 ]
  [ "$(iptables-nft -t nat -S | grep -o 'CNI-DN-.*' | uniq)" = CNI-DN-podman ]
  ip netns exec mine true
}

if [ "$1" = create ]; then create; else check; fi
