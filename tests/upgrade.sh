#!/usr/bin/env bash
# Builds each earlier release from git, runs a swarm with it, and upgrades that swarm to the working tree under traffic.
# Usage, as root: tests/upgrade.sh [COMMIT...]. The default is every release.
# Run it on an otherwise idle machine: each daemon must restart within the default heartbeat timeout of three seconds.
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# -gt 0 ] || set -- fc443f3 b2113ef db27912 a3011dc4

tests/scripts/install-packages.sh
source tests/scripts/build-settings.sh
cargo build --workspace --all-targets --locked
failed=()
for release in "$@"; do
    printf '\n== upgrade from %s\n' "$release"
    programs=$(tests/scripts/build-commit.sh "$release")
    SHOAL_OLD_BINARIES=$programs cargo test --workspace --locked --no-fail-fast --test keeper --test cluster \
        -- --ignored old_release || failed+=("$release")
done
if [ ${#failed[@]} -gt 0 ]; then
    echo "failed to upgrade from: ${failed[*]}" >&2
    exit 1
fi
