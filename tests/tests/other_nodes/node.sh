#!/usr/bin/env bash
# Runs a Kubernetes node (containerd, the kubelet and kube-proxy) in namespaces and cgroups of its own, until stdin is
# closed or one of its programs exits. It changes nothing outside them.
#
# Start it in a network namespace that has NODE_IP, in a directory that holds the images (*.tar) and
# `kube-proxy.kubeconfig`. The arguments are those of `kubeadm join`. Static pods go into `manifests`.
# Environment: NODE_NAME, NODE_IP and PAUSE_IMAGE.
set -euo pipefail
cgroup=${PWD##*/}
hierarchies=$(awk '$3 ~ /^cgroup2?$/ && $2 ~ "^/sys/fs/cgroup" { print $2, $3, $4 }' /proc/self/mounts)

# With cgroup v1 the node stays below the caller's cgroup, and so within its limits.
cgroup_dir() {
  echo "$1$(awk -F: -v name="${1##*/}" '$2 == name { print $3 }' <<<"$CALLER_CGROUPS")/$cgroup"
}

enter_cgroups() {
  while read -r path type _; do
    dir=$(cgroup_dir "$path")
    mkdir "$dir"
    # A new cpuset of cgroup v1 is empty, and accepts no process.
    if [ "$type" = cgroup ] && [ -e "$path/cpuset.cpus" ]; then
      for file in cpuset.cpus cpuset.mems; do cat "$dir/../$file" >"$dir/$file"; done
    fi
    echo 0 >"$dir/cgroup.procs"
  done <<<"$hierarchies"
}

remove_cgroups() {
  while read -r path _; do
    dir=$(cgroup_dir "$path")
    # The kernel releases the cgroup of a killed process asynchronously.
    for _ in {1..50}; do
      if [ ! -d "$dir" ] || find "$dir" -depth -type d -delete; then break; fi
      sleep 0.1
    done
  done <<<"$hierarchies"
}

# The programs have fixed paths in these directories.
isolate_files() {
  mount --bind "$PWD" "$PWD"
  cd "$PWD"
  mount -n -t tmpfs tmpfs /run
  mkdir /run/etc /run/etc-work
  mount -n -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work overlay /etc
  # kubeadm resolves the node's name, and must not ask the machine's name servers.
  rm -f /etc/hosts /etc/resolv.conf
  printf '127.0.0.1 localhost\n%s %s\n' "$NODE_IP" "$NODE_NAME" >/etc/hosts
  : >/etc/resolv.conf
  for path in /var/lib /var/log; do
    mkdir -p ".$path"
    mount --bind ".$path" "$path"
  done
  mount -o remount,bind,ro /
  export TMPDIR=$PWD HOME=$PWD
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

# These sysctls belong to no namespace. The kubelet requires these values, so it gets plain files.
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
  echo 1 >/proc/sys/net/ipv4/ip_forward
}

# The kubelet passes its Node's podCIDR to containerd, which writes the CNI configuration from the template.
write_containerd_config() {
  mkdir -p cni
  cat >cni.template <<'END'
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "subnet": "{{.PodCIDR}}"}}]}
END
  cat >containerd.toml <<END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$PWD/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$PAUSE_IMAGE"
disable_apparmor = true # It would load a profile into the host's kernel.
restrict_oom_score_adj = true # Lowering the score needs CAP_SYS_RESOURCE.
cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni", conf_template = "$PWD/cni.template" }
END
}

start_containerd() {
  write_containerd_config
  containerd --config containerd.toml --log-level warn 2>containerd.log &
  until [ -S /run/containerd/containerd.sock ]; do
    kill -0 $!
    sleep 0.05
  done
  for image in *.tar; do ctr --namespace k8s.io images import "$image" >&2; done
}

# These settings override the cluster's kubelet configuration.
run_kubelet() {
  mkdir -p kubelet.d manifests
  cat >kubelet.d/isolated.conf <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
volumePluginDir: $PWD/volume-plugins
staticPodPath: $PWD/manifests
resolvConf: ""
protectKernelDefaults: true
failSwapOn: false
failCgroupV1: false
nodeStatusUpdateFrequency: 1s
# A nearly full disk must not evict the pods or remove the images, which cannot be pulled.
# The kubelet merges this map with its defaults, so each threshold must be named.
evictionHard: {memory.available: 1Mi, nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%, imagefs.inodesFree: 0%}
imageGCHighThresholdPercent: 100
END
  exec kubelet --config-dir "$PWD/kubelet.d" --node-ip "$NODE_IP" --housekeeping-interval 1s "$@" 2>kubelet.log
}

# The script takes systemd's part: it starts the kubelet as kubeadm's unit file does.
join() {
  mkdir bin
  printf '#!/bin/sh\n[ "$1" != restart ] || touch %s/start-kubelet\n' "$PWD" >bin/systemctl
  chmod +x bin/systemctl
  (
    until [ -e start-kubelet ]; do sleep 0.05; done
    run_kubelet --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf \
      --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf
  ) &
  # In the background, so that the signal for a closed stdin interrupts the wait.
  PATH=$PWD/bin:$PATH kubeadm join "$@" --ignore-preflight-errors all >&2 &
  wait $!
}

# With any other conntrack settings, kube-proxy writes global sysctls.
start_kube_proxy() {
  kube-proxy --kubeconfig kube-proxy.kubeconfig --proxy-mode nftables --oom-score-adj 0 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 2>kube-proxy.log &
}

# run_isolated FUNCTION ARGUMENTS...: runs this script again inside the namespaces, where it calls the function.
run_isolated() {
  local main=$1
  shift
  if [ $$ != 1 ]; then
    CALLER_CGROUPS=$(cat /proc/self/cgroup)
    export CALLER_CGROUPS
    trap remove_cgroups EXIT
    # When PID 1 of the namespace exits, the kernel kills all shims and containers, which releases their mounts.
    unshare --pid --kill-child --mount-proc --propagation private --ipc --uts bash "$0" "$@"
  elif [ -z "${IS_IN_CGROUPS:-}" ]; then
    enter_cgroups
    IS_IN_CGROUPS=1 exec unshare --cgroup bash "$0" "$@"
  else
    hostname "$NODE_NAME"
    isolate_files
    isolate_cgroups
    isolate_sysctls
    mount --make-rshared /
    "$main" "$@"
  fi
}

run_node() {
  start_containerd
  { cat && kill -USR1 1; } <&0 &
  trap exit USR1
  join "$@"
  start_kube_proxy
  wait -n
}

# The takeover's test uses the functions.
if [ "${BASH_SOURCE[0]}" = "$0" ]; then run_isolated run_node "$@"; fi
