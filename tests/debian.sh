# Unpacks packages of any Debian release into a directory, without installing them. DEBIAN_MIRROR chooses the mirror.
# shellcheck shell=bash

# release_apt PROGRAM ARG...: runs a program of apt with the state in $apt_dir, and none of the machine's packages.
release_apt() {
  "$1" -o Dir::Etc::sourcelist="$apt_dir/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State="$apt_dir" \
    -o Dir::State::status=/dev/null -o Dir::Cache="$apt_dir" -o APT::Sandbox::User=root -o Debug::NoLocking=1 \
    -o Acquire::Languages=none "${@:2}"
}

# select_release RELEASE DIR: fetches the release's list of packages into DIR, which becomes $apt_dir.
select_release() {
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg
  apt_dir=$(realpath -m "$2")
  mkdir -p "$apt_dir"/{lists,archives}/partial
  echo "deb [signed-by=$keyring] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} $1 main" >"$apt_dir/sources.list"
  release_apt apt-get -qq update
}

# unpack_packages ROOT PACKAGE...: also unpacks their dependencies. No maintainer script runs.
unpack_packages() {
  release_apt apt-get -qq install --download-only --no-install-recommends "${@:2}" >/dev/null
  unpack_archives "$1"
}

# unpack_archives ROOT: moves the downloaded packages into ROOT, which has a merged /usr.
unpack_archives() {
  local dir package
  for dir in bin sbin lib lib64; do
    mkdir -p "$1/usr/$dir" && ln -sfn "usr/$dir" "$1/$dir"
  done
  for package in "$apt_dir"/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$1" && rm "$package" || return
  done
}
