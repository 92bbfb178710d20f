#!/usr/bin/env bash
# Runs in each guest of hosts.sh, and executes the commands that arrive on the second serial port, one per line. Each
# output ends with `EXIT STATUS`. The network is under test, so it cannot carry the commands.
set -u
export HOME=/root
cd /opt/test || exit
# shellcheck source=tests/vm/busybox.sh
. ./busybox.sh

set_hostname() { echo "$1" >/etc/hostname && hostname "$1"; }

# The public card has the default route.
use_ifupdown() {
  cat >/etc/network/interfaces <<CONFIG &&
auto eth0 eth1
iface eth0 inet static
  address 192.0.2.$1/24
  gateway 192.0.2.254
iface eth1 inet static
  address 198.51.100.$1/24
CONFIG
    systemctl enable --now networking
}

# The ports are those of "Host firewalls" in docs/network.md.
use_network_manager_and_firewalld() {
  local add=(nmcli connection add type ethernet ipv4.method manual ipv6.method disabled)
  printf '[main]\nno-auto-default=*\n' >/etc/NetworkManager/conf.d/static.conf &&
    systemctl enable --now firewalld NetworkManager &&
    "${add[@]}" con-name public ifname eth0 ipv4.addresses "192.0.2.$1/24" ipv4.gateway 192.0.2.254 &&
    "${add[@]}" con-name private ifname eth1 ipv4.addresses "198.51.100.$1/24" &&
    nmcli connection up public && nmcli connection up private &&
    firewall-cmd --permanent --add-port={6443,10250}/tcp --add-port=6443/udp && firewall-cmd --reload
}

install_package() { dpkg -i kactor.deb && kactor status --wait --timeout 300; }

follow_firewall_advice() {
  local advice
  advice=$(kactor doctor | tee /dev/stderr | grep -o 'firewall-cmd [^`]*') && eval "$advice"
}

# systemd gives each login a scope in user.slice.
in_login_session() { systemd-run --quiet --scope --slice=user.slice "$@"; }

run_once_in_login_session() {
  systemctl stop kactor && pkill -x kactor-standby && pkill -x kactor-dataplan || return
  in_login_session kactor up >foreground.log 2>&1 &
  kactor status --wait --timeout 300 && until list_processes | grep 'kactor-dns.*user.slice'; do sleep 1; done &&
    kactor down && wait $!
}

list_processes() {
  local pid
  for pid in $(pgrep '^kactor'); do paste -d ' ' "/proc/$pid/"{comm,cgroup,oom_score_adj}; done
}

no_process_is_in_login_session() {
  list_processes | grep 'kactor-dataplan.* -999$' && ! list_processes | grep user.slice
}

exec 3<>/dev/ttyS1
stty raw -echo <&3
echo BOOTED >&3
while IFS= read -r command <&3; do
  (eval "$command") </dev/null >output 2>&1 3>&-
  status=$?
  printf '%s\nEXIT %d\n' "$(cat output)" "$status" >&3
done
