# Makes the image busybox:1 from the guest's own busybox. Sourced in the guests.
# shellcheck shell=bash

make_busybox() {
  rm -rf image
  mkdir -p image/layer/bin
  cp /usr/bin/busybox image/layer/bin/
  busybox --list | grep -vx busybox | while read -r name; do ln -s busybox "image/layer/bin/$name"; done
  tar -C image/layer -cf image/layer.tar .
  printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$(sha256sum <image/layer.tar | cut -d ' ' -f 1)" >image/config.json
  echo '[{"Config":"config.json","RepoTags":["busybox:1"],"Layers":["layer.tar"]}]' >image/manifest.json
  tar -C image -cf busybox.tar config.json manifest.json layer.tar
}

import_busybox() { make_busybox && kactor image import busybox.tar; }
