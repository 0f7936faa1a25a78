#!/usr/bin/env bash
# Runs what CI cannot, before a release: the slow tests, upgrades from earlier releases, a virtual machine with only
# cgroup v2, and the package on a virtual machine with systemd. As root, on an otherwise
# idle x86-64 host with Debian 12 and Rust.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# = 0 ] || { echo "usage: tests/release.sh" >&2; exit 2; }

failed=()
# One failure must not hide another.
step() {
    printf '\n== %s (after %d s)\n' "$*" "$SECONDS"
    "$@" || failed+=("$*")
}

step tests/run.sh --all
step tests/upgrade.sh
# The virtual machines run the programs that users get.
cargo build --release --locked
step tests/scripts/v2-host/run.sh "$(realpath "${CARGO_TARGET_DIR:-target}/release")"
step tests/packaged-host/run.sh "${CARGO_TARGET_DIR:-target}/release"

[ ${#failed[@]} = 0 ] || { printf 'failed: %s\n' "${failed[@]}" >&2; exit 1; }
printf '\n== done (after %d s)\n' "$SECONDS"
