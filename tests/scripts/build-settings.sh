# shellcheck shell=bash
# Sourced by the test scripts, so that they share one build.

# Clippy's compiler lints what it builds, so nothing is compiled once for each. It takes its arguments as cargo-clippy
# gives them.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
# A first build is much slower with incremental compilation or debug information. Panic messages have the file and the
# line without it. Set these to 1 and line-tables-only if you run the scripts after every edit.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-false}
