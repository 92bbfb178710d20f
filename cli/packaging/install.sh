#!/bin/sh
# Installs, upgrades or removes kactor on this host. Nothing of a release's tarball is used before it is verified.
# Usage: install.sh [--from DIRECTORY|URL] [--public-key FILE] [--allow-downgrade] [--prefix DIRECTORY] [--no-start]
#                   [--root DIRECTORY] [--uninstall]
#   --from             where the release's files are; default: the directory of this script
#   --public-key       require that this Ed25519 key (PEM) signed the tarball's name and checksum; needs OpenSSL 3
#   --allow-downgrade  with --public-key, accept a release that is older than the installed one
#   --prefix           install into DIRECTORY/bin and DIRECTORY/share; default: that of the last install, or /usr
#   --no-start         do not enable or restart the systemd service
#   --root             install below this directory instead of /; implies --no-start
#   --uninstall        stop kactor and remove its pods and its files, but keep the cluster's data
set -eu

# cli/packaging/build fills these in. Because they are part of the script, the tarball may come from any mirror.
checksums='
@CHECKSUMS@
'
glibc_min='@GLIBC_MIN@'

# With a prefix, the unit goes to /etc, which is writable where /usr is not. Its first line records the prefix.
prefixed_unit=/etc/systemd/system/kactor.service
prefix_marker='# Written by install.sh --prefix '
shared_files='share/bash-completion/completions/kactor share/doc/kactor/copyright'

fail() {
  echo "install.sh: $1" >&2
  exit "${2:-1}"
}

fetch() {
  case $1 in
    http://* | https://*)
      if command -v curl >/dev/null; then curl -fsSL -o "$2" "$1"; else wget -q -O "$2" "$1"; fi
      ;;
    *) cp -- "$1" "$2" ;;
  esac
}

parse_arguments() {
  from=$(dirname -- "$0") root='' prefix='' public_key='' start=yes allow_downgrade=no action=install_release
  usage="usage: install.sh [--from DIRECTORY|URL] [--public-key FILE] [--allow-downgrade] [--prefix DIRECTORY]"
  usage="$usage [--no-start] [--root DIRECTORY] [--uninstall]"
  while [ $# -gt 0 ]; do
    case $1 in
      --from | --root | --prefix | --public-key)
        [ -n "${2:-}" ] || fail "$1 requires a value; $usage" 2
        case $1 in
          --from) from=${2%/} ;;
          --root) root=${2%/} start=no ;;
          --prefix) prefix=$2 ;;
          --public-key) public_key=$2 ;;
        esac
        shift
        ;;
      --no-start) start=no ;;
      --allow-downgrade) allow_downgrade=yes ;;
      --uninstall) action=uninstall ;;
      *) fail "unknown argument $1; $usage" 2 ;;
    esac
    shift
  done
}

# Sets $prefix, $unit and $binary.
choose_paths() {
  recorded=''
  [ ! -f "$root$prefixed_unit" ] || recorded=$(sed -n "1s/^$prefix_marker//p" "$root$prefixed_unit")
  prefix=$(printf '%s\n' "${prefix:-${recorded:-/usr}}" | sed 's|/*$||')
  # The prefix is written into the unit, where spaces, quotes, $ and % have a meaning.
  case $prefix in
    '' | [!/]* | *[!A-Za-z0-9/._-]*)
      fail "--prefix must be an absolute path below /, made of letters, digits and / . _ -" 2
      ;;
  esac
  [ "${recorded:-$prefix}" = "$prefix" ] ||
    fail "kactor is installed in $recorded; omit --prefix, or run install.sh --uninstall first"
  unit=/usr/lib/systemd/system/kactor.service binary=$root$prefix/bin/kactor
  [ "$prefix" != /usr ] || return 0
  unit=$prefixed_unit
  if [ -z "$recorded" ] && { [ -e "$root$unit" ] || [ -L "$root$unit" ]; }; then
    fail "$root$unit was not written by this script; move it away, and put your settings into a drop-in"
  fi
}

# The signed line must have this script's checksum and file name, which includes the version and the architecture. A
# valid signature of another release is therefore of no use.
verify_signature() {
  command -v openssl >/dev/null || fail "--public-key needs OpenSSL 3; nothing was installed"
  openssl pkey -pubin -in "$public_key" -noout -text | grep -q '^ED25519 ' ||
    fail "$public_key is not an Ed25519 public key in PEM format; nothing was installed"
  for file in SHA256SUMS SHA256SUMS.sig; do
    fetch "$from/$file" "$scratch/$file" || fail "failed to get $from/$file, which --public-key needs; nothing was installed"
  done
  openssl pkeyutl -verify -pubin -inkey "$public_key" -rawin -in "$scratch/SHA256SUMS" \
    -sigfile "$scratch/SHA256SUMS.sig" >/dev/null ||
    fail "failed to verify the signature of $from/SHA256SUMS with $public_key (this needs OpenSSL 3); nothing was installed"
  grep -qxF -- "$expected  $tarball" "$scratch/SHA256SUMS" ||
    fail "the signed $from/SHA256SUMS does not list $tarball with this script's checksum; nothing was installed"
}

# A whole earlier release, with its own script, has a valid signature too. Only the three numbers are compared.
check_not_older() {
  [ "$allow_downgrade" = no ] && [ -e "$binary" ] || return 0
  new=$(echo "$tarball" | sed 's/^kactor-\([0-9.]*\).*/\1/')
  old=$("$binary" version | sed -n '1s/^kactor \([0-9.]*\).*/\1/p')
  [ -n "$old" ] || fail "$binary does not report its version; pass --allow-downgrade to replace it"
  [ "$(printf '%s\n' "$old" "$new" | sort -t . -k 1,1n -k 2,2n -k 3,3n | tail -n 1)" = "$new" ] ||
    fail "kactor $new is older than the installed $old; pass --allow-downgrade if you mean to roll back"
}

# A start would create an empty cluster beside the one that is to be imported. An enabled service is being upgraded.
has_other_kubernetes() {
  [ ! -e /var/lib/kactor/store ] && [ ! -e /var/lib/kactor/hosts.json ] || return 1
  for path in /var/lib/rancher/k3s/server /var/lib/rancher/k3s/agent /var/lib/kubelet/config.yaml \
    /var/lib/kubelet/pki /etc/kubernetes/kubelet.conf; do
    if [ -e "$path" ] && ! systemctl is-enabled --quiet kactor.service 2>/dev/null; then return 0; fi
  done
  return 1
}

start_service() {
  systemctl daemon-reload
  systemctl enable --quiet kactor.service
  # A start lasts until the API is ready, which may need other hosts. It continues after this timeout.
  { timeout 60 systemctl restart kactor.service && "$binary" status --wait --timeout 60; } ||
    fail "kactor is installed but not ready; see: systemctl status kactor; journalctl -u kactor"
}

# Other C libraries report no such version. Running the binary, later, decides for them.
check_glibc() {
  glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null | sed -n 's/^glibc //p')
  [ -z "$glibc" ] || [ "$(printf '%s\n' "$glibc" "$glibc_min" | sort -t . -k 1,1n -k 2,2n | head -n 1)" = "$glibc_min" ] ||
    fail "kactor needs glibc $glibc_min or later, and this host has $glibc; nothing was installed"
}

install_release() {
  case $(uname -sm) in
    "Linux x86_64") architecture=amd64 ;;
    "Linux aarch64") architecture=arm64 ;;
    *) fail "kactor runs on Linux on amd64 or arm64, not on $(uname -sm)" ;;
  esac
  check_glibc
  line=$(echo "$checksums" | grep -- "-linux-$architecture.tar.gz\$") || fail "this release has no tarball for $architecture"
  expected=${line%% *} tarball=${line##* }

  umask 022
  scratch=$(mktemp -d) staged=${binary%/*}/.kactor-install
  trap 'rm -rf "$scratch"; [ ! -e "$staged" ] || rm -f "$staged"' EXIT
  if [ -n "$public_key" ]; then
    verify_signature
    check_not_older
  fi
  fetch "$from/$tarball" "$scratch/tarball" || fail "failed to get $from/$tarball; pass its location with --from"
  actual=$(sha256sum <"$scratch/tarball" | cut -d ' ' -f 1)
  [ "$actual" = "$expected" ] ||
    fail "checksum mismatch: $from/$tarball has the SHA-256 $actual, not $expected; nothing was installed"
  tar -xzf "$scratch/tarball" -C "$scratch"

  install -D -m 755 "$scratch/usr/bin/kactor" "$staged" ||
    fail "failed to write to ${binary%/*}; if it is read-only, choose another place, such as --prefix /opt/kactor"
  version=$("$staged" version) ||
    fail "the binary does not run on this host (it needs glibc $glibc_min or later); nothing was installed"
  for file in $shared_files; do install -D -m 644 "$scratch/usr/$file" "$root$prefix/$file"; done
  {
    [ "$prefix" = /usr ] || echo "$prefix_marker$prefix"
    sed "s|/usr/bin/kactor|$prefix/bin/kactor|g" "$scratch/usr/lib/systemd/system/kactor.service"
  } >"$scratch/unit"
  install -D -m 644 "$scratch/unit" "$root$unit"
  # A rename is atomic, and works while the old binary is running.
  sync "$staged"
  mv -f "$staged" "$binary"
  echo "installed $version as $binary"
  [ -n "$root" ] || [ "$(command -v kactor || true)" -ef "$binary" ] || echo "add $prefix/bin to the start of your PATH"

  if [ "$start" = yes ] && [ -d /run/systemd/system ] && has_other_kubernetes; then
    systemctl daemon-reload
    echo "this machine has k3s or a kubelet, so kactor's service stays off; to move it, see: kactor takeover --help, or import --help"
    echo "to start kactor anyway: systemctl enable --now kactor"
  elif [ "$start" = yes ] && [ -d /run/systemd/system ]; then
    start_service
  elif [ "$start" = yes ]; then
    echo "systemd is not running; start kactor with: kactor up"
  fi
}

# cli/packaging/build inserts stop_and_remove_pods of the Debian package's prerm here.

uninstall() {
  [ -e "$binary" ] || [ -e "$root$unit" ] || fail "kactor is not installed in $root$prefix"
  [ -n "$root" ] || stop_and_remove_pods "$binary"
  for file in $shared_files; do rm -f "$root$prefix/$file"; done
  rmdir "$root$prefix/share/doc/kactor" 2>/dev/null || true
  rm -f "$binary" "${binary%/*}"/.kactor-upgrade-* "$root$unit"
  if [ -z "$root" ] && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
  echo "removed kactor from $root$prefix; the cluster's data was kept (by default in /var/lib/kactor)"
}

main() {
  case $checksums in *.tar.gz*) ;; *) fail "this is a template; run the install.sh that cli/packaging/build creates" ;; esac
  parse_arguments "$@"
  choose_paths
  [ -n "$root" ] || [ "$(id -u)" = 0 ] || fail "changing $prefix and the systemd unit needs root"
  [ ! -e "$root/var/lib/dpkg/info/kactor.md5sums" ] || fail "the Debian package is installed; upgrade or remove it with apt"
  # Of all ways to install, only the RPM has this file.
  [ ! -e "$root/usr/share/licenses/kactor/LICENSE" ] || fail "the RPM is installed; upgrade or remove it with dnf"
  "$action"
}

# Nothing runs before this line, so a truncated download of the script does nothing.
main "$@"
