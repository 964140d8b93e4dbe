#!/usr/bin/env bash
# A RUSTC_WRAPPER that compiles the `simulate` target with optimization and without unit tests. A Cargo profile would
# build the library and all dependencies again, which takes many minutes.
set -euo pipefail
[ "${CARGO_CRATE_NAME:-}" = simulate ] || exec "$@"

command=()
while [ $# -gt 0 ]; do
    if [ "$1 ${2:-}" = "--cfg test" ]; then shift; else command+=("$1"); fi
    shift
done
exec "${command[@]}" -C opt-level=2 -C debuginfo=0 -C debug-assertions=off
