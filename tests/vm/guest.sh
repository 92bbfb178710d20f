#!/usr/bin/env bash
# Runs in the VM at each of its two boots. The first installs the package and leaves pods running for the shutdown;
# the second checks that they come back, removes the package, and runs nested.sh and the tests that need this kernel.
set -u
export HOME=/root
cd /opt/test || exit
architecture=$(dpkg --print-architecture)
# How many seconds to wait for a condition.
patience=300

# check DESCRIPTION COMMAND...
check() {
  local description=$1
  shift
  if "$@" >output 2>&1; then
    echo "PASS $description"
  else
    echo "FAIL $description"
    cat output
    journalctl --no-pager --boot --unit kactor
    return 1
  fi
}

eventually() {
  local deadline=$((SECONDS + patience))
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || return
    sleep 1
  done
}

pod_field() { kubectl get pod "$1" -o "jsonpath={$2}"; }
pod_field_is() { [ "$(pod_field "$1" "$2")" = "$3" ]; }
web_responds() { [ "$(curl -sS --max-time 5 "http://$(kubectl get service web -o 'jsonpath={.spec.clusterIP}')")" = hello ]; }

install_package() { dpkg -i kactor.deb && eventually kactor status --wait; }

# As PID 1 without a handler, the server ignores SIGTERM, like many programs in containers.
start_web() {
  eventually kubectl run web --image=busybox:1 --port=80 -- sh -c 'echo hello >/index.html; exec httpd -f -h /' &&
    kubectl expose pod web && eventually web_responds
}

resolve_and_fetch() { kubectl exec web -- wget -qO- http://web.default.svc.cluster.local | grep -x hello; }
is_confined() { kubectl exec web -- cat /proc/1/attr/current | grep '(enforce)'; }

restart_keeps_pods() {
  local before
  before=$(pod_field web '.status.containerStatuses[0].containerID')
  systemctl restart kactor && eventually kactor status --wait && eventually resolve_and_fetch &&
    pod_field_is web '.status.containerStatuses[0].containerID' "$before"
}

# Trailing bytes give the binary another checksum. systemd must not notice the restarts.
upgrade_keeps_pods() {
  local container pid
  container=$(pod_field web '.status.containerStatuses[0].containerID')
  pid=$(systemctl show --property MainPID kactor)
  cp /usr/bin/kactor next && echo >>next && sha256sum next >SHA256SUMS &&
    kactor upgrade next --timeout 300 && cmp next /usr/bin/kactor &&
    [ "$(systemctl show --property MainPID kactor)" = "$pid" ] && eventually resolve_and_fetch &&
    pod_field_is web '.status.containerStatuses[0].containerID' "$container"
}

active_means_ready() { systemctl restart kactor && kubectl get --raw /readyz; }

stop_keeps_dns() {
  systemctl stop kactor && busybox nslookup -type=a web.default.svc.cluster.local 10.96.0.10 &&
    systemctl start kactor && eventually kactor status --wait
}

# Stands for ifupdown, which takes the network down at shutdown. systemd stops it after the units that follow
# network.target, and before it signals the remaining processes.
start_fake_network_unit() {
  cat >/run/systemd/system/fake-network.service <<'UNIT' &&
[Unit]
Before=network.target
Wants=network.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=/bin/sh -c 'echo network-down >>/opt/test/notes/log'
UNIT
    systemctl daemon-reload && systemctl start fake-network
}

# It takes longer to save its state than the 8 s that a container gets from its shim.
start_notes() {
  mkdir -p notes && start_fake_network_unit && kubectl create --validate=false -f - <<'YAML' &&
apiVersion: v1
kind: Pod
metadata: {name: notes}
spec:
  terminationGracePeriodSeconds: 80
  containers:
  - name: notes
    image: busybox:1
    command: [sh, -c, 'trap "sleep 10; echo saved >>/notes/log; exit" TERM; echo start >>/notes/log; sleep 1d & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo preStop >>/notes/log']}}}
    volumeMounts: [{name: notes, mountPath: /notes}]
  volumes: [{name: notes, hostPath: {path: /opt/test/notes}}]
YAML
    eventually notes_log_is start
}

notes_log_is() { paste -sd ' ' notes/log | grep -x "$1"; }
why_names_reboot() { kactor why pod/notes | grep reboot; }

demo_responds() { kubectl exec deployment/hello -- kactor demo-client http://hello | grep 'hello from'; }

run_demo() {
  echo 'KACTOR_UP_FLAGS="--demo"' >/etc/default/kactor && systemctl restart kactor &&
    eventually kubectl rollout status --timeout=10s deployment/hello && eventually demo_responds
}

purge_leaves_nothing() {
  dpkg --purge kactor && [ ! -e /var/lib/kactor ] && ! pgrep -a 'kactor|httpd' && ! grep kactor /proc/self/mountinfo &&
    ! ip -oneline link | grep -vE ': (lo|dummy0):'
}

# A bind mount has the device number of the directory around it, so only the mount table shows it.
purge_keeps_mounted_volume() {
  local volume=/var/lib/kactor/kubelet/volumes/disk
  install_package && dpkg --remove kactor && mkdir -p disk $volume && touch disk/file && mount --bind disk $volume &&
    dpkg --purge kactor && [ -e disk/file ] && [ ! -e /var/lib/kactor/pki ] && umount $volume && rm -r /var/lib/kactor
}

# The script itself waits until kactor is ready.
install_script_starts_service() { ./install.sh && systemctl is-enabled kactor && systemctl is-active kactor; }

move_service_to_other_directory() {
  systemctl stop kactor && kactor down --purge && mkdir '/srv/my data' && ln -s 'my data' /srv/link &&
    echo 'data-dir: /srv/link' >/etc/other.yaml &&
    echo 'KACTOR_UP_FLAGS="--config /etc/other.yaml"' >/etc/default/kactor && systemctl start kactor &&
    kactor status --wait --timeout $patience --data-dir /srv/link
}

uninstall_leaves_no_unit() {
  ./install.sh --uninstall && rm /etc/default/kactor && ! systemctl cat kactor && ! pgrep -a kactor
}

# In a subshell, so that the trap makes /usr writable again.
install_with_read_only_usr() (
  mount --bind -o ro /usr /usr && trap 'umount --lazy /usr' EXIT && ! ./install.sh &&
    ./install.sh --prefix /opt/kactor && systemctl is-active kactor
)

# run_test DIRECTORY PROGRAM TEST
run_test() {
  (cd "$1" && KACTOR_E2E=1 KACTOR_VM=1 "$2" --exact "$3") | tee test-output && grep -q 'ok. 1 passed' test-output
}

# run_test_program DIRECTORY PROGRAM
run_test_program() (cd "$1" && KACTOR_E2E=1 KACTOR_VM=1 PROPTEST_CASES=8 "$2")

enable_swap() {
  [ -e /swapfile ] && return
  dd if=/dev/zero of=/swapfile bs=1M count=128 && chmod 600 /swapfile && mkswap /swapfile && swapon /swapfile
}

# The VM has no network interface, and a node needs an address and a default route.
ip link add dummy0 type dummy 2>/dev/null
ip address add 192.0.2.10/24 dev dummy0
ip link set dummy0 up
ip route add default via 192.0.2.1

. ./busybox.sh
. ./nested.sh
if [ -e only-nested ]; then
  check_nested
elif [ ! -e installed ]; then
  touch installed
  check "the kernel has cgroup v2" test -e /sys/fs/cgroup/cgroup.controllers
  check "the kernel has AppArmor" grep -x Y /sys/module/apparmor/parameters/enabled
  check "the package installs and the node becomes ready" install_package
  check "kactor doctor passes" kactor doctor
  check "an image is imported" import_busybox
  check "a pod responds through its Service" start_web
  check "a pod resolves a Service's name" eventually resolve_and_fetch
  check "a container has an AppArmor profile" is_confined
  check "container logs are in /var/log/containers" sh -c 'cat /var/log/containers/web_default_web-*.log'
  [ "$architecture" = amd64 ] || . ./pods.sh
  check "a restart of kactor keeps the container" restart_keeps_pods
  check "the API is ready when systemctl restart returns" active_means_ready
  check "the pod resolves names after that restart" eventually resolve_and_fetch
  check "kactor upgrade keeps the container" upgrade_keeps_pods
  check "cluster DNS responds while the unit is stopped" stop_keeps_dns
  check "a pod with a preStop hook starts" start_notes
  # So that the shutdown's messages reach the serial log.
  systemctl log-target kmsg
  dmesg --console-level debug
else
  check "the pod responds again after a reboot" eventually web_responds
  check "a pod stopped gracefully before the network did, and runs again" \
    eventually notes_log_is 'start preStop saved network-down start'
  check "kactor why names the reboot" eventually why_names_reboot
  check "that pod is deleted" kubectl delete --timeout=300s --grace-period=1 pod/notes
  check "the package runs the demo" run_demo
  check "purging the package leaves nothing behind" purge_leaves_nothing
  check "purging the package keeps a disk that is mounted as a volume" purge_keeps_mounted_volume
  if [ "$architecture" = amd64 ]; then
    check "Docker starts" systemctl start docker
    while IFS=$'\t' read -r directory program test; do
      case $test in runtime_parity::memory::*) check "the VM has swap space" enable_swap </dev/null ;; esac
      check "$test" run_test "$directory" "$program" "$test" </dev/null
    done <tests
    systemctl stop docker.socket docker.service containerd.service
    check_nested
  else
    while IFS=$'\t' read -r directory program; do
      check "the tests in ${program##*/}" run_test_program "$directory" "$program" </dev/null
      grep '^test result' output
    done <tests
  fi
  check "the install script starts the service" install_script_starts_service
  check "the service takes its data directory from another file" move_service_to_other_directory
  check "the install script removes the service" uninstall_leaves_no_unit
  check "the install script takes a prefix" install_with_read_only_usr
fi
echo FINISHED
