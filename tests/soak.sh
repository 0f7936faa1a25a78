#!/usr/bin/env bash
# Runs three hosts for an hour under releases, requests, backups and restarts, and fails unless their use of memory,
# descriptors, threads, mounts and disk levels off. As root.
# Usage: tests/soak.sh [PROGRAMS]. PROGRAMS is a directory with optimized programs; without it, they are built.
# SHOAL_SOAK_MINUTES sets another length. In less than an hour, the warm-up is too short for the test to pass.
set -euo pipefail
[ $# -le 1 ] || { echo "usage: tests/soak.sh [PROGRAMS]" >&2; exit 2; }
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."

tests/scripts/install-packages.sh
if [ -z "$programs" ]; then
    cargo build --release --locked
    programs=$(realpath "${CARGO_TARGET_DIR:-target}/release")
fi
# shellcheck source=tests/scripts/build-settings.sh
source tests/scripts/build-settings.sh
SHOAL_BIN_DIR=$programs cargo test --workspace --locked --test soak -- --ignored --nocapture
