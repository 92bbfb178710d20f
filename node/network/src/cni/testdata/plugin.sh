#!/bin/sh
# A fake CNI plugin: records how it was called, then runs the file NAME.VERB next to it.
{
    echo "$CNI_COMMAND ${0##*/} $CNI_CONTAINERID netns=$CNI_NETNS $CNI_IFNAME"
    cat
    echo
} >>"${0%/*}/log"
if [ -f "$0.$CNI_COMMAND" ]; then
    . "$0.$CNI_COMMAND"
fi
