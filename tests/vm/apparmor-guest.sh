#!/bin/bash
# PID 1 of the guests of tests/vm/apparmor. Checks that local clusters work while AppArmor confines their pasta.
# shellcheck disable=SC2329 # `check` calls the functions.
set -u
export PATH=/usr/sbin:/usr/bin
address=192.0.2.10

# check DESCRIPTION COMMAND...
check() {
  if "${@:2}" >/tmp/output 2>&1; then
    echo "PASS $1"
  else
    echo "FAIL $1"
    tail -n 50 /tmp/output
    dmesg | grep DENIED | tail
    return 1
  fi
}

eventually() {
  local deadline=$((SECONDS + 30))
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || return
    sleep 1
  done
}

# The guest has no network interface, and a server on its address stands for the outside.
set_up() (
  set -e
  mount -t devtmpfs none /dev
  mkdir /dev/pts /dev/shm
  mount -t devpts none /dev/pts
  mount -t proc none /proc
  mount -t sysfs none /sys
  mount -t securityfs none /sys/kernel/security
  mount -t cgroup2 none /sys/fs/cgroup
  mount -t tmpfs -o mode=755 none /run
  chmod 1777 /tmp
  ln -s bash /bin/sh
  modprobe tun
  chmod 666 /dev/net/tun
  ip link set lo up
  ip link add lan0 up type dummy
  ip address add $address/24 dev lan0
  ip route add default via 192.0.2.1
  echo outside >/opt/test/index.html
  busybox httpd -h /opt/test
)

# Runs a command as $user.
as_user() { setpriv --reuid "$user" --regid "$user" --init-groups --reset-env "$@" </dev/null; }

pasta_pid() { pgrep '^pas(ta|st)'; }
pasta_is_confined() { grep '^pas.* (enforce)' "/proc/$(pasta_pid)/attr/current"; }
node_reaches_outside() { as_user kactor cluster exec local-1 -- busybox wget -qO- $address | grep -x outside; }
pasta_is_restarted() { kill -KILL "$(pasta_pid)" && eventually node_reaches_outside; }
has_no_pasta() { [ -z "$(pasta_pid)" ]; }
keeper_takes_pasta_along() { kill -KILL "$(ps -o ppid:1= "$(pasta_pid)")" && eventually has_no_pasta; }
delete_leaves_no_process() { as_user kactor cluster delete && ! pgrep -a 'kactor|pasta|passt'; }

check_cluster() {
  check "$user: kactor cluster create makes a ready node" as_user kactor cluster create --timeout 5m || return
  check "$user: AppArmor confines pasta" pasta_is_confined
  check "$user: the node reaches the machine's network" node_reaches_outside
  check "$user: a pasta that has crashed is replaced" pasta_is_restarted
  check "$user: pasta ends if the keeper is killed" keeper_takes_pasta_along
  check "$user: kactor cluster delete leaves no process" delete_leaves_no_process
}

set_up # In a condition, its `set -e` would have no effect.
check "the guest is set up" test $? = 0
if check "the profiles of passt load" apparmor_parser --replace --skip-cache /etc/apparmor.d/usr.bin.pas*; then
  for user in tester root; do check_cluster; done
fi
uname -r
dmesg | grep DENIED
echo FINISHED
busybox reboot -f
