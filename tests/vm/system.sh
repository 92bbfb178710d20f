# Prepares QEMU and a Debian 13 root file system below $cache. Sourced by tests/vm/run.
# shellcheck shell=bash

guest_packages=systemd,systemd-sysv,udev,kmod,dbus,iproute2,apparmor,procps,curl,busybox-static,e2fsprogs,xfsprogs,mount
guest_packages+=,nftables,iptables,containerd,runc,crun,runsc,docker.io
guest_packages+=,docker-cli,passt,uidmap,sudo,libpam-systemd,dbus-user-session,lxc
guest_packages+=,ifupdown,network-manager,firewalld
qemu_system=x86_64 qemu_package=qemu-system-x86 console=ttyS0 strip=strip
debug_dir=$PWD/target/debug

# Sets the array `qemu`. The packages are unpacked and not installed, because installing them can remove other QEMU
# packages of the machine.
find_qemu() {
  if command -v "qemu-system-$qemu_system" >/dev/null; then
    qemu=("qemu-system-$qemu_system")
    return
  fi
  local root=$cache/qemu package
  if [ ! -e "$root/complete" ]; then
    rm -rf "$root"
    mkdir -p "$root/archives/partial"
    apt-get install -y -qq --download-only --no-install-recommends -o Dir::Cache::archives="$root/archives" \
      -o Debug::NoLocking=1 "$qemu_package" >/dev/null
    for package in "$root"/archives/*.deb; do dpkg -x "$package" "$root"; done
    rm -r "$root/archives"
    touch "$root/complete"
  fi
  qemu=(env "LD_LIBRARY_PATH=$root/usr/lib/x86_64-linux-gnu:$root/lib/x86_64-linux-gnu"
    "QEMU_MODULE_DIR=$root/usr/lib/x86_64-linux-gnu/qemu"
    "$root/usr/bin/qemu-system-$qemu_system" -L "$root/usr/share/qemu" -L "$root/usr/share/seabios")
}

# configure_base_system ROOT
configure_base_system() {
  rm -f "$1"/var/cache/apt/archives/*.deb
  echo vm >"$1/etc/hostname"
  echo "127.0.0.1 localhost" >"$1/etc/hosts"
  : >"$1/etc/resolv.conf"
}

# The cloud kernel has NVMe and ext4 built in, so it boots without an initrd.
make_base_system() {
  local root=$cache/base kernel
  ! grep -qsxF "$guest_packages" "$cache/packages" || return 0
  rm -rf "$root"
  unshare --mount debootstrap --variant=minbase --include="$guest_packages" trixie "$root" \
    ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >"$cache/debootstrap.log" 2>&1 ||
    { tail "$cache/debootstrap.log" >&2 && return 1; }
  kernel=$(chroot "$root" apt-cache depends linux-image-cloud-amd64 | awk '/Depends: linux-image/ { print $2; exit }')
  mkdir -p "$cache/kernel"
  (cd "$cache/kernel" && rm -f ./*.deb && apt-get -qq -o Dir="$root" -o Dir::State::status="$root/var/lib/dpkg/status" \
    -o APT::Sandbox::User=root download "$kernel" && dpkg -x ./*.deb .)
  cp -a "$cache/kernel/usr/lib/modules" "$root/usr/lib/"
  chroot "$root" depmod "$(ls "$root/usr/lib/modules")"
  configure_base_system "$root"
  mv "$cache"/kernel/boot/vmlinuz-* "$cache/vmlinuz"
  rm -r "$cache/kernel"
  echo "$guest_packages" >"$cache/packages"
}

# boot DISK LOG: returns when the guest has powered off. It has no network interface.
boot() {
  # Emulated, so that it runs everywhere. The guest's clock follows its instructions: no timeout fires on a busy machine.
  timeout 3600 "${qemu[@]}" -accel tcg -cpu qemu64 -icount shift=1,sleep=off -rtc clock=vm \
    -m 3072 -nodefaults -display none -nic none -serial "file:$2" -no-reboot \
    -kernel "$cache/vmlinuz" \
    -append 'root=/dev/nvme0n1 rw console=ttyS0 loglevel=4 mitigations=off panic=-1 cryptomgr.notests' \
    -drive "file=$1,if=none,id=disk,format=raw,cache=unsafe" -device nvme,drive=disk,serial=1
}
