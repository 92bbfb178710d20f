#!/bin/sh
# Prints what a container can see of its setup, one fact on each line. The arguments are paths to describe in addition.

awk '{
    propagation = "private"
    for (i = 7; $i != "-"; i++) { sub(/:.*/, "", $i); propagation = i == 7 ? $i : propagation "+" $i }
    size = $(i + 1) == "tmpfs" && match($NF, /size=[0-9]+k/) ? " " substr($NF, RSTART, RLENGTH) : ""
    print "mount", $5, $6, propagation, $(i + 1) size
}' /proc/$$/mountinfo

awk '/^(Umask|Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:|SigBlk|Cpus_allowed_list)/ { $1 = $1; print "status", $0 }' /proc/$$/status
awk 'NR > 1 { $1 = $1; print "limit", $0 }' /proc/$$/limits
read -r score </proc/$$/oom_score_adj
echo "oom_score_adj $score"
echo "process $([ $$ = 1 ] && echo first || echo later) in $PWD on $(hostname)"
env | sed 's/^/env /'

# The shell holds this script as descriptor 10.
for fd in /proc/$$/fd/?; do
    [ -e "$fd" ] && echo "descriptor ${fd##*/} $(stat -L -c '%F %a %u:%g' "$fd")"
done
for stream in stdout stderr; do
    (: >>/dev/$stream) 2>/dev/null && echo "reopen $stream yes" || echo "reopen $stream no"
done

stat -c 'device %N %F %a %u:%g %t:%T' /dev/* /dev/net/* 2>/dev/null
for device in null zero urandom fuse kmsg net/tun; do
    [ -c /dev/$device ] && { (: </dev/$device) 2>/dev/null && echo "open $device yes" || echo "open $device no"; }
done

cd /sys/fs/cgroup 2>/dev/null && grep -s '' \
    cpu/cpu.shares cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us cpuset/cpuset.cpus memory/memory.limit_in_bytes \
    memory/memory.memsw.limit_in_bytes pids/pids.max devices/devices.list \
    cpu.max memory.max memory.swap.max memory.oom.group pids.max | sed 's/^/cgroup /'

cd /proc/sys && grep -s '' net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range kernel/shm_rmid_forced |
    sed 's/^/sysctl /'

for path in / /etc/hosts /etc/resolv.conf /dev/shm /dev/termination-log "$@"; do
    echo "path $path $(stat -L -c '%F %a %u:%g' "$path" 2>&1) $([ -w "$path" ] && echo writable)"
done
echo done
