#!/usr/bin/env bash
# Stands in for systemd, with the services k3s and kactor. Stopping one leaves its containers running.
set -euo pipefail
unit=${!#}
unit=${unit%.service}
pid_file=/run/units/$unit.pid enabled=/run/units/$unit.enabled

# k3s is one process, so all programs in its process group stop with it. containerd's shims have groups of their own.
signal() {
  [ -e "$pid_file" ] || return 1
  if [ "$unit" = k3s ]; then kill "-$1" -- "-$(<"$pid_file")"; else kill "-$1" "$(<"$pid_file")"; fi 2>/dev/null
}

start() {
  local program=(k3s)
  [ "$unit" = k3s ] || program=(kactor up)
  signal 0 && return
  setsid "${program[@]}" </dev/null >>"$MACHINE_DIR/$unit.log" 2>&1 &
  echo $! >"$pid_file"
}

stop() {
  if [ "$unit" = k3s ]; then signal KILL || true; else signal TERM || true; fi
  while signal 0; do sleep 0.1; done
  rm -f "$pid_file"
}

case $1 in
  list-unit-files) echo "${unit%\*}.service disabled enabled" ;;
  is-active) signal 0 ;;
  is-enabled) [ -e "$enabled" ] ;;
  enable) touch "$enabled" ;;
  disable)
    rm -f "$enabled"
    if [ "$2" = --now ]; then stop; fi
    ;;
  start) start ;;
  stop) stop ;;
  *) exit 2 ;;
esac
