#!/usr/bin/env bash
# Builds an earlier release from git, runs a swarm with it, and upgrades that swarm to the working tree under traffic.
# Usage, as root: tests/upgrade.sh [COMMIT]. The default is the first release, format version 1.
# Run it on an otherwise idle machine: each daemon must restart within the default heartbeat timeout of three seconds.
set -euo pipefail
cd "$(dirname "$0")/.."

tests/scripts/install-packages.sh
SHOAL_OLD_BINARIES=$(tests/scripts/build-commit.sh "${1:-fc443f3}")
export SHOAL_OLD_BINARIES
# The same settings as in tests/run.sh, so that the two share one build.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
cargo build --workspace --all-targets --locked
cargo test --workspace --locked --no-fail-fast --test keeper --test cluster -- --ignored old_release
