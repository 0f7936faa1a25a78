#!/usr/bin/env bash
# The compiler of the workspace's crates in the test scripts. Clippy lints what it builds, so nothing is compiled twice.
# The crates that are optimized for the simulator do not need that for their own tests, where it takes longer than it saves.
if [[ " $* " == *" --test "* && $CARGO_PKG_NAME != shoal-sim ]]; then set -- "$@" -Copt-level=0; fi
exec clippy-driver "$@"
