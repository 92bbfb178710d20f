#!/usr/bin/env bash
# Runs the kubelet and containerd in namespaces and cgroups of their own, until stdin is closed or one of them exits.
#
# kubelet.rs starts it in a new network namespace, in a directory that holds `kubeconfig` and the images (*.tar).
set -euo pipefail
cgroup=${PWD##*/}
node_ip=10.244.0.1
hierarchies=$(awk '$3 ~ /^cgroup2?$/ && $2 ~ "^/sys/fs/cgroup" { print $2, $3, $4 }' /proc/self/mounts)

enter_cgroups() {
  while read -r path type _; do
    mkdir "$path/$cgroup"
    # A new cpuset of cgroup v1 is empty, and accepts no process.
    if [ "$type" = cgroup ] && [ -e "$path/cpuset.cpus" ]; then
      for file in cpuset.cpus cpuset.mems; do cat "$path/$file" >"$path/$cgroup/$file"; done
    fi
    echo 0 >"$path/$cgroup/cgroup.procs"
  done <<<"$hierarchies"
}

remove_cgroups() {
  while read -r path _; do
    # The kernel releases the cgroup of a killed process asynchronously.
    for _ in {1..50}; do
      if [ ! -d "$path/$cgroup" ] || find "$path/$cgroup" -depth -type d -delete; then break; fi
      sleep 0.1
    done
  done <<<"$hierarchies"
}

# The kubelet and containerd have fixed paths in these directories.
isolate_files() {
  mount -n -t tmpfs tmpfs /run
  mount --bind "$PWD" "$PWD"
  cd "$PWD"
  for path in /var/lib /var/log; do
    mkdir -p ".$path"
    mount --bind ".$path" "$path"
  done
  mount -o remount,bind,ro /
  export TMPDIR=$PWD
}

# Mounted again in the cgroup namespace, each hierarchy has this node's cgroup as its root.
isolate_cgroups() {
  umount --lazy /sys
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while read -r path type options; do
    mkdir -p "$path"
    mount -t "$type" -o "$options" cgroup "$path"
  done <<<"$hierarchies"
  # With cgroup v2, a cgroup that delegates controllers cannot contain processes.
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir /sys/fs/cgroup/daemons
    echo 0 >/sys/fs/cgroup/daemons/cgroup.procs
    sed -E 's/[^ ]+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
  fi
}

# These sysctls belong to no namespace. The kubelet sets them unless they have these values, so it gets plain files.
isolate_sysctls() {
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

start_containerd() {
  # An earlier boot leaves these behind.
  ip link delete cni0 2>/dev/null || true
  rm -f containerd.sock
  ip link add cni0 type bridge
  ip address add "$node_ip/16" dev cni0
  ip link set cni0 up
  mkdir -p cni
  cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
   "ipam": {"type": "host-local", "subnet": "10.244.0.0/16"}}]}
END
  cat >containerd.toml <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$PAUSE_IMAGE"
disable_apparmor = true # It would load a profile into the host's kernel.
restrict_oom_score_adj = true # Lowering the score needs CAP_SYS_RESOURCE.
cni = { bin_dir = "$CNI_PLUGINS", conf_dir = "$PWD/cni" }
END
  containerd --config containerd.toml --address "$PWD/containerd.sock" --log-level warn &
  until [ -S containerd.sock ]; do
    kill -0 $!
    sleep 0.1
  done
  [ ! -e imported ] || return 0
  for image in *.tar; do ctr --address "$PWD/containerd.sock" --namespace k8s.io images import "$image" >&2; done
  touch imported
}

start_kubelet() {
  cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$PWD/containerd.sock
volumePluginDir: $PWD/volume-plugins
clusterDNS: [10.96.0.10]
resolvConf: ""
kubeAPIQPS: 5000
kubeAPIBurst: 5000
protectKernelDefaults: true
makeIPTablesUtilChains: false
failSwapOn: false
failCgroupV1: false
# A nearly full disk must not evict the pods or remove the images, which cannot be pulled.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
  # The kubelet exits if containerd is still loading the containers of an earlier boot.
  for _ in {1..20}; do
    "$KUBELET" --config "$PWD/kubelet.yaml" --kubeconfig kubeconfig --hostname-override peer --node-ip "$node_ip" ||
      sleep 0.1
  done &
}

if [ $$ != 1 ]; then
  trap remove_cgroups EXIT
  # When PID 1 of the namespace exits, the kernel kills all shims and containers, which releases their mounts.
  unshare --pid --kill-child --mount-proc --propagation private --ipc --uts bash "$0"
elif [ $# = 0 ]; then
  enter_cgroups
  exec unshare --cgroup bash "$0" in-cgroups
else
  isolate_files
  isolate_cgroups
  isolate_sysctls
  mount --make-rshared /
  start_containerd
  start_kubelet
  cat <&0 &
  wait -n
fi
