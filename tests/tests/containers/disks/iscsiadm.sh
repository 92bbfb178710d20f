#!/bin/sh
# A fake of open-iscsi's iscsiadm with the same exit codes.
# It has one target, whose LUN 1 is the device named in the file `disk`.
# Usage: iscsiadm -m node -T IQN -p PORTAL -I INTERFACE OPERATION...
here=$(dirname "$0")
link="/dev/disk/by-path/ip-$6-iscsi-$4-lun-1"
shift 8
fail() { echo "iscsiadm: $2" >&2; exit "$1"; }
case "$1 $2" in
'--rescan '|'--logout ') [ -e "$here/session" ] || fail 21 'No session found.' ;;
'-o new') ;;
*) [ -e "$here/record" ] || fail 21 'No records found' ;;
esac
case "$1 $2" in
'-o new') : > "$here/record" ;;
'-o update') echo "$4=$6" >> "$here/record" ;;
'-o delete') rm "$here/record" ;;
'--login ')
    [ -e "$here/session" ] && fail 15 'default: 1 session requested, but 1 already present.'
    grep -qx 'node.session.auth.password=right sesame' "$here/record" ||
        fail 24 'initiator reported error (24 - iSCSI login failed due to authorization failure)'
    mkdir -p /dev/disk/by-path && ln -sf "$(cat "$here/disk")" "$link" && : > "$here/session" ;;
'--logout ') rm "$link" "$here/session" ;;
esac
