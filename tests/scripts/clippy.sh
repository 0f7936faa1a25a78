#!/usr/bin/env bash
# The compiler of the workspace's crates in the test scripts. Clippy lints what it builds, so nothing is compiled for
# the lints alone.

# Succeeds if Cargo also builds this target as a test: the client, and each library that does not opt out.
has_test_build() {
    [ "$CARGO_CRATE_NAME" = shoal ] && return
    [[ " $* " == *" --crate-type lib "* ]] || return
    [[ $(sed -n '/^\[lib\]/,/^$/p' "$CARGO_MANIFEST_DIR/Cargo.toml") != *$'\ntest = false'* ]]
}

if [[ " $* " == *" --test "* ]]; then
    # The crates that are optimized for the simulator do not need that for their own tests, where it takes longer than
    # it saves.
    [ "$CARGO_PKG_NAME" = shoal-sim ] || set -- "$@" -Copt-level=0
elif has_test_build "$@"; then
    # Clippy sees the same source in the test build. It turns off the compiler's MIR optimizations, so the programs
    # would be larger and slower with it.
    exec "$@" ${CLIPPY_ARGS:+-Dwarnings}
fi
exec clippy-driver "$@"
