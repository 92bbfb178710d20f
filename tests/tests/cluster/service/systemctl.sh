#!/bin/sh
# Stands in for systemctl on a machine with kactor's package. The unit's state is in HOME.
cd "$HOME" || exit
is_running() { [ -e pid ] && grep -qs '^State:.[^Z]' "/proc/$(cat pid)/status"; }

case $1 in
  show)
    if is_running; then state=running; elif [ -e pid ]; then state=failed; else state=dead; fi
    printf 'LoadState=loaded\nSubState=%s\n' "$state"
    ;;
  start)
    kactor up >>service.log 2>&1 </dev/null &
    echo $! >pid
    ;;
  stop)
    ! is_running || kill "$(cat pid)"
    while is_running; do sleep 0.05; done
    rm -f pid
    ;;
  enable) touch enabled ;;
  is-system-running) echo running ;;
esac
