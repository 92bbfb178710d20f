# Prints the name of each stage of a script, and at the end how long each took. Sourced by tests/run and .ci/run.
# shellcheck shell=bash

stage_names=() stage_starts=()

stage() {
  printf '\n=== %s\n' "$1"
  stage_names+=("$1")
  stage_starts+=("$SECONDS")
}

print_stage_times() {
  local n seconds ends=("${stage_starts[@]:1}" "$SECONDS")
  printf '\n=== time per stage of %s\n' "$0"
  for n in "${!stage_names[@]}"; do
    seconds=$((ends[n] - stage_starts[n]))
    printf '%3d:%02d  %s\n' $((seconds / 60)) $((seconds % 60)) "${stage_names[n]}"
  done
  printf '%3d:%02d  total\n' $((SECONDS / 60)) $((SECONDS % 60))
}
