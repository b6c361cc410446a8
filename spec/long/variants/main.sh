#!/bin/sh
# Copies the central layers with an installed Neap, and runs their specs and their generated
# tests against the unchanged variants: sh spec/long/variants/main.sh BUILD JOBS

set -eu
build=$1 jobs=$2 work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
make -s install BUILD="$build" PREFIX="$work/neap" LDCONFIG=true

variants=
for layer in barrier gms nakack rsvp stable state_transfer unicast; do
  mkdir "$work/$layer"
  (
    cd "$work/$layer"
    "$work/neap/bin/neap" new layer "my_$layer" --from "$layer" >/dev/null
    make -s -j"$jobs"
    "$work/neap/bin/neap" run "my_${layer}_spec.lua" 20 >output 2>&1 || { cat output; exit 1; }
    grep "runs passed" output
  )
  variants="$variants $work/$layer/my_$layer.so"
done

# The specs of barrier are among those of state_transfer.
NEAP_LIB="$build/lib" NEAP_VARIANTS="$variants" \
  luajit spec/support/run_specs.lua --jobs="$jobs" copies
