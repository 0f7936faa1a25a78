#!/usr/bin/env bash
# Installs what the tests need, then runs them all: format, lints, units, golden scripts, simulation, clusters of real
# daemons. As root, on a fresh Debian 12 or Ubuntu host with Rust; at most 30 minutes on two cores.
set -euo pipefail
cd "$(dirname "$0")/.."

tests/scripts/install-packages.sh
[ -d /proc/sys/net/bridge ] || modprobe br_netfilter

# Snapshots are compared, never written.
export INSTA_UPDATE=no
step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }

step format
cargo fmt --all --check
tests/scripts/mistakes/try --check
tests/scripts/lint.sh
# Clippy's compiler lints what it builds, so nothing is compiled once for each. It takes its arguments as cargo-clippy
# gives them.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
step build
cargo build --workspace --locked
step tests
# One failure must not hide another.
cargo test --workspace --locked --no-fail-fast
step done
