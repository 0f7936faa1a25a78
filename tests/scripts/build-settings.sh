# shellcheck shell=bash
# Sourced by the test scripts in the root of the repository, so that they share one build.

# Clippy takes its arguments as cargo-clippy gives them.
export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/scripts/clippy.sh CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
# Otherwise each commit would compile the daemon and the client again.
export SHOAL_COMMIT=test
# A first build is much slower with incremental compilation or debug information. Panic messages have the file and the
# line without it. Set these to 1 and line-tables-only if you run the scripts after every edit.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-false}
