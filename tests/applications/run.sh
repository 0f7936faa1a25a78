#!/usr/bin/env bash
# Runs five real applications from Compose projects through a growing swarm, an update, a drain and a restore,
# and two of them through an upgrade from the last release.
# As root, with micromamba. Their programs come from Debian and conda-forge, and are kept in target/applications.
set -euo pipefail
cd "$(dirname "$0")/../.."
[ $# = 0 ] || { echo "usage: tests/applications/run.sh" >&2; exit 2; }

tests/scripts/install-packages.sh
tests/applications/fetch.sh target/applications
# shellcheck source=tests/scripts/build-settings.sh
source tests/scripts/build-settings.sh
cargo build --workspace --all-targets --locked
programs=$(tests/scripts/build-commit.sh a3011dc4)
SHOAL_OLD_BINARIES=$programs SHOAL_APPLICATIONS=$PWD/target/applications \
    cargo test --workspace --locked --test cluster -- --ignored --nocapture --test-threads 1 applications::
