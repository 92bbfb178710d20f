# What differs for an arm64 guest. Sourced by tests/vm/run after system.sh, whose functions it replaces.
# shellcheck shell=bash

# Without Docker and containerd. The machine's own kubectl cannot run in the guest.
guest_packages=${guest_packages%,containerd,*},kubectl
qemu_system=aarch64 qemu_package=qemu-system-arm console=ttyAMA0 strip=aarch64-linux-gnu-strip
triple=aarch64-unknown-linux-gnu
debug_dir=$PWD/target/$triple/debug
kernel_dir=$cache/linux-$flavor
# The processors of the Raspberry Pi 4 and 5. The first has only ARMv8.0 instructions, and no 16 KiB pages. Neither
# has pointer authentication or SVE, which QEMU emulates very slowly.
if [ "$flavor" = arm64 ]; then cpu=cortex-a72 page_bytes=4096; else cpu=cortex-a76 page_bytes=16384; fi

install_tools() {
  if [ ! -d "$(rustc --print target-libdir --target "$triple")" ]; then
    echo "Rust's standard library for arm64 is missing; run: rustup target add $triple" >&2
    return 1
  fi
  install_packages <(printf '%s\n' cpio gcc-aarch64-linux-gnu kmod libc6-dev-arm64-cross qemu-user xz-utils)
}

# Prints "DIRECTORY<tab>PROGRAM" for each test program of the runtime and the volumes. CI never runs them on arm64, so
# the guest runs all of their tests.
locate_tests() {
  local options=(--locked --target "$triple" -p kactor -p kactor-embedded -p kactor-mounts --test suite)
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
  build_test_programs "${options[@]}" --lib
  cargo build "${options[@]}" --bins
}

# add_programs ROOT
add_programs() {
  copy_program "$debug_dir/kactor-shim"
  cp -a "$kernel_dir/lib/modules" "$1/usr/lib/"
  echo "$page_bytes" >"$1/opt/test/page-size"
  install -m 644 tests/vm/pods.sh "$1/opt/test/"
}

# Debian's arm64 kernels have the disk driver and ext4 as modules, so they need an initrd.
make_kernel() {
  local dir=$kernel_dir initrd=$kernel_dir/initrd release module name
  [ ! -e "$dir/initrd.cpio" ] || return 0
  rm -rf "$dir"
  mkdir -p "$dir"/apt/{lists,archives}/partial "$initrd"/{dev,root}
  download_packages "$dir/apt" busybox-static "linux-image-$flavor"
  mv "$dir"/apt/boot/vmlinuz-* "$dir/vmlinuz"
  mkdir "$dir/lib"
  mv "$dir/apt/usr/lib/modules" "$dir/lib/"
  mv "$dir/apt/usr/bin/busybox" "$initrd/"
  release=$(ls "$dir/lib/modules")
  depmod -b "$dir" "$release"
  printf '#!/busybox sh\n/busybox mount -t devtmpfs dev /dev\n' >"$initrd/init"
  modprobe -d "$dir" -S "$release" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r module; do
    name=$(basename "$module" .xz)
    xz -dcf "$module" >"$initrd/$name"
    echo "/busybox insmod /$name" >>"$initrd/init"
  done
  printf '/busybox mount -t ext4 /dev/vda /root\nexec /busybox switch_root /root /sbin/init\n' >>"$initrd/init"
  chmod +x "$initrd/init"
  (cd "$initrd" && find . | cpio --quiet -o -H newc) >"$dir/initrd.partial"
  rm -r "$dir/apt" "$initrd"
  mv "$dir/initrd.partial" "$dir/initrd.cpio"
}

# download_packages DIRECTORY PACKAGE KERNEL_METAPACKAGE: unpacks Debian 13's arm64 packages there.
download_packages() (
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg kernel package
  cd "$1"
  echo "deb [signed-by=$keyring] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} trixie main" >sources.list
  local options=(-qq -o APT::Architecture=arm64 -o APT::Architectures::=arm64 -o APT::Sandbox::User=root
    -o Dir::Etc::sourcelist="$1/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State="$1" -o Dir::Cache="$1"
    -o Dir::State::status=/dev/null)
  apt-get "${options[@]}" update
  kernel=$(apt-cache "${options[@]}" depends "$3" | awk '/Depends: linux-image/ { print $2 }')
  apt-get "${options[@]}" download "$2" "$kernel"
  for package in ./*.deb; do dpkg -x "$package" .; done
)

# The packages are only unpacked. Their scripts would take longer in the emulator than the tests, which need little of
# what they do.
make_base_system() {
  local root=$cache/base.partial log=$cache/debootstrap.log package
  make_kernel
  [ ! -e "$cache/base" ] || return 0
  rm -rf "$root"
  debootstrap --download-only --arch=arm64 --variant=minbase --include="$guest_packages" trixie "$root" \
    ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} >"$log" 2>&1 || { tail "$log" >&2 && return 1; }
  for package in "$root"/var/cache/apt/archives/*.deb; do dpkg -x "$package" "$root"; done
  mkdir -p "$root"/var/lib/dpkg/{info,updates} "$root/etc/systemd/system/multi-user.target.wants"
  # kactor's package depends on libc6.
  { echo "Status: install ok installed" && dpkg -f "$root"/var/cache/apt/archives/libc6_*.deb \
    Package Version Architecture Maintainer Description; } >"$root/var/lib/dpkg/status"
  cp "$root/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
  cp "$root/usr/share/base-passwd/group.master" "$root/etc/group"
  ln -s mawk "$root/usr/bin/awk"
  # Without an ID, systemd would treat the boot as the first one and ask questions.
  printf '%032d\n' 1 >"$root/etc/machine-id"
  ln -s /dev/null "$root/etc/systemd/system/systemd-hwdb-update.service" # slow, and not needed
  configure_base_system "$root"
  mv "$root" "$cache/base"
}

# Each instruction takes 1 ns, half as long as on amd64: periodic work then costs less, and a debug build has more time.
boot() {
  timeout 3600 "${qemu[@]}" -accel tcg -machine virt -cpu "$cpu" -icount shift=0,sleep=off -rtc clock=vm \
    -m 3072 -nodefaults -display none -nic none -serial "file:$2" -no-reboot \
    -kernel "$kernel_dir/vmlinuz" -initrd "$kernel_dir/initrd.cpio" \
    -append "console=$console loglevel=4 mitigations=off panic=-1 cryptomgr.notests" \
    -drive "file=$1,if=none,id=disk,format=raw,cache=unsafe" -device virtio-blk-pci,drive=disk
}
