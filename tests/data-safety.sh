#!/usr/bin/env bash
# The long tests of backups and standby copies: 30 backups of PostgreSQL under pgbench on each of three file systems,
# 20 failovers after power cuts and partitions, and the web application example through faults and mistakes. As root.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# = 0 ] || { echo "usage: tests/data-safety.sh" >&2; exit 2; }

tests/scripts/install-packages.sh
# shellcheck source=tests/scripts/build-settings.sh
source tests/scripts/build-settings.sh
cargo build --workspace --all-targets --locked
SHOAL_WHOLE=1 cargo test --workspace --locked --test cluster -- --include-ignored snapshots:: standby:: web_application_faults::
