#!/usr/bin/env bash
# Two guests install the package, join by the printed command, and reboot in turn under traffic.
# Usage: unshare --net hosts.sh CACHE QEMU..., from tests/vm/run. The disk image in CACHE is not changed.
#
# Each guest has a public card (192.0.2.N) and a private one (198.51.100.N), on two bridges of this network namespace,
# which has no other link. host-1 uses ifupdown, and host-2 NetworkManager and firewalld.
set -u
cache=$1 qemu=("${@:2}")
dir=$cache/hosts
# The guests' clocks must agree, so they cannot follow the instructions as a single guest's does. They run this many
# times slower than the real one instead, so that no timeout fires in the emulator.
slowdown=${KACTOR_VM_SLOWDOWN:-4}
# How many real seconds to wait for a condition.
patience=$((300 * slowdown))
virtual_ip=192.0.2.100 node_port=30080
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

create_networks() {
  local network guest
  ip link set lo up
  for network in public private; do
    ip link add "$network" up type bridge
    for guest in 1 2; do
      ip tuntap add "$network$guest" mode tap && ip link set "$network$guest" master "$network" up || return
    done
  done
  ip address add 192.0.2.254/24 dev public && ip address add 198.51.100.254/24 dev private
}

# start_guest N: its console goes to host-N.log. A reboot keeps the process, and with it the changes to the disk.
start_guest() {
  local options="root=/dev/nvme0n1 rw console=ttyS0 loglevel=4 mitigations=off cryptomgr.notests no_timer_check"
  options+=" net.ifnames=0 systemd.machine_id=$(printf %032d "$1")"
  options+=" systemd.mask=guest.service systemd.wants=hosts-guest.service"
  mkfifo "$dir/$1".{in,out}
  TMPDIR=$dir LD_PRELOAD=/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1 \
    FAKETIME="+0 x$(awk "BEGIN { print 1 / $slowdown }")" \
    "${qemu[@]}" -accel tcg -cpu qemu64 -m 2048 -nodefaults -display none \
    -serial "file:$dir/host-$1.log" -serial "pipe:$dir/$1" -kernel "$cache/vmlinuz" -append "$options" \
    -drive "file=$cache/disk.img,if=none,id=disk,format=raw,snapshot=on" -device nvme,drive=disk,serial=1 \
    -netdev "tap,id=public,ifname=public$1,script=no,downscript=no" \
    -device "virtio-net-pci,netdev=public,mac=52:54:00:00:01:0$1,romfile=" \
    -netdev "tap,id=private,ifname=private$1,script=no,downscript=no" \
    -device "virtio-net-pci,netdev=private,mac=52:54:00:00:02:0$1,romfile=" &
}

# read_until N PATTERN: prints the guest's lines before the matching one, and returns the status at that line's end.
read_until() {
  local line
  while IFS= read -r -t "$patience" line; do
    if [[ $line =~ $2 ]]; then return "${BASH_REMATCH[1]:-0}"; fi
    echo "$line"
  done <>"$dir/$1.out"
  echo "host-$1 does not answer"
  return 1
}

wait_for_boot() { read_until "$1" 'BOOTED$'; }

# on N COMMAND: runs a command line in the guest; see hosts-guest.sh.
on() { echo "$2" 1<>"$dir/$1.in" && read_until "$1" '^EXIT ([0-9]+)$'; }

kubectl() {
  command kubectl --kubeconfig "$dir/kubeconfig" --cache-dir "$dir/kubectl" --server https://198.51.100.1:6443 \
    --request-timeout 120s "$@"
}

# check DESCRIPTION COMMAND...
check() {
  if "${@:2}" >"$dir/output" 2>&1; then
    echo "PASS $1 (at $SECONDS s)"
  else
    echo "FAIL $1"
    cat "$dir/output"
    return 1
  fi
}

# The later checks make no sense after a failure of this one.
require() {
  check "$@" && return
  patience=60
  for guest in 1 2; do on "$guest" 'kactor status; journalctl --no-pager --boot --unit kactor'; done
  exit 1
}

eventually() {
  local deadline=$((SECONDS + patience))
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || return
    sleep "$slowdown"
  done
}

set_up_first_host() {
  local config='node-ip: 198.51.100.1\nload-balancer-pool: 192.0.2.100-192.0.2.110\n'
  wait_for_boot 1 && on 1 'set_hostname host-1 && use_ifupdown 1' &&
    on 1 "mkdir /etc/kactor && printf '$config' >/etc/kactor/config.yaml" &&
    on 1 'install_package && import_busybox' && on 1 'kactor kubeconfig' >"$dir/kubeconfig"
}

set_up_second_host() {
  wait_for_boot 2 && on 2 'set_hostname host-2 && use_network_manager_and_firewalld 2' &&
    on 2 'install_package && import_busybox'
}

set_up_hosts() {
  local second
  set_up_second_host &
  second=$!
  set_up_first_host && wait "$second"
}

join_command() { on 1 'kactor token create' | grep -o 'kactor up .*'; }

bad_token_changes_nothing() {
  local before command
  before=$(on 2 'systemctl show --property MainPID kactor') && command=$(join_command) || return
  ! on 2 "$(sed -E 's/--token [0-9a-f]{8}/--token 00000000/' <<<"$command")" &&
    [ "$(on 2 'systemctl show --property MainPID kactor')" = "$before" ]
}

prints() { diff <(echo "$1") <("${@:2}"); }

# Nothing waits after the command, which must return only when the host is ready.
join_second_host() {
  local command fields='{.status.conditions[?(@.type=="Ready")].status} {.metadata.labels.rack}{"\n"}'
  command=$(join_command) && on 2 "in_login_session $command --node-label rack=b" &&
    prints 'True b' kubectl get node host-2 -o "jsonpath=$fields" &&
    on 2 'systemctl is-enabled kactor && systemctl is-active kactor && no_process_is_in_login_session'
}

nodes_have_private_addresses() {
  prints $'198.51.100.1\n198.51.100.2' kubectl get nodes \
    -o 'jsonpath={range .items[*]}{.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}'
}

service_takes_the_dataplane_back() {
  on 2 'run_once_in_login_session && systemctl start kactor' && eventually on 2 no_process_is_in_login_session
}

# Like most servers, it has no preStop hook, and closes its port as soon as it gets SIGTERM.
deploy_web() {
  kubectl create --validate=false -f - <<YAML
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: web
        image: busybox:1
        command: [sh, -c, 'trap exit TERM; echo \$NODE >/index.html; httpd -f -h / & wait']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2, timeoutSeconds: 5}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  loadBalancerIP: $virtual_ip
  selector: {app: web}
  ports: [{port: 80, nodePort: $node_port}]
YAML
}

# A connection gets one second of the guests' time, which is less than a failover after a crash takes.
request() { curl -fsS --connect-timeout "$slowdown" --max-time $((5 * slowdown)) "http://$1/" 2>&1; }

both_pods_respond() { prints $'host-1\nhost-2' sort -u <(for _ in {1..12}; do request "$1" || break; done); }

all_addresses_respond() {
  local address
  for address in 192.0.2.{1,2}:"$node_port" "$virtual_ip"; do both_pods_respond "$address" || return; done
}

# send_traffic ADDRESS: prints the time and the result of each request, until the file `stop` exists.
send_traffic() {
  until [ -e "$dir/stop" ]; do
    echo "$SECONDS $(request "$1")"
    sleep 0.4
  done
}

is_healthy() { on "$1" 'kactor status --strict'; }

# reboot_under_traffic N OTHER: the traffic continues until the rebooted host serves its share again.
reboot_under_traffic() {
  local senders=() status=0
  rm -f "$dir/stop"
  send_traffic "192.0.2.$2:$node_port" >"$dir/node-port-$1.log" &
  senders+=($!)
  send_traffic "$virtual_ip" >"$dir/virtual-ip-$1.log" &
  senders+=($!)
  on "$1" 'systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot' && wait_for_boot "$1" &&
    eventually all_addresses_respond && eventually is_healthy "$1" || status=1
  touch "$dir/stop"
  wait "${senders[@]}"
  return "$status"
}

no_request_failed() { [ "$(wc -l <"$1")" -ge 20 ] && ! grep -vE '^[0-9]+ host-[12]$' "$1"; }

announcer() { kubectl get service web -o 'jsonpath={.metadata.annotations.kactor\.dev/announced-by}'; }

rm -rf "$dir"
mkdir "$dir"
trap 'jobs -p | xargs -r kill' EXIT
create_networks || exit
start_guest 1
start_guest 2

require "both guests install the package, which starts a cluster on each" set_up_hosts
check "a join with a wrong token leaves the service alone" bad_token_changes_nothing
require "the printed command joins, keeps a flag, and leaves the service running" join_second_host
check "the Nodes have the addresses of the private network" nodes_have_private_addresses
check "doctor prints a command for firewalld" on 2 follow_firewall_advice
check "the service takes the dataplane out of a login session" service_takes_the_dataplane_back
require "a Deployment and its Service are created" deploy_web
require "each node port and the load balancer reach the pods of both hosts" eventually all_addresses_respond
# The address does not move back. So if its host goes first, both reboots move it.
first=$(announcer)
first=${first#host-}
for guest in "$first" $((3 - first)); do
  require "host-$guest reboots, and serves again" reboot_under_traffic "$guest" $((3 - guest))
  check "no request to the other host's node port failed meanwhile" no_request_failed "$dir/node-port-$guest.log"
  check "no request to the load balancer failed meanwhile" no_request_failed "$dir/virtual-ip-$guest.log"
done
echo FINISHED
