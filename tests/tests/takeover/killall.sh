#!/usr/bin/env bash
# Stands in for k3s-killall.sh: kills the machine's containers with their shims, and removes their mounts and bridge.
set -uo pipefail
for file in /run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io/*/init.pid; do
  pid=$(<"$file")
  shim=$(awk '$1 == "PPid:" { print $2 }' "/proc/$pid/status") || continue
  kill -KILL "$pid" "$shim"
done
awk '$2 ~ "^(/run/k3s|/run/netns/cni-|/var/lib/kubelet/pods)" { print $2 }' /proc/self/mounts | sort -r |
  while read -r path; do umount --lazy "$path" && rm -rf --one-file-system "$path"; done
ip link delete cni0
rm -rf /var/lib/cni
