#!/usr/bin/env bash
# `tests/bench/run.sh dashboard`: installs and builds what ctl/ui/tests/scale.bench.js needs, and runs it.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ $# -gt 0 ]; then
    echo "usage: tests/bench/run.sh dashboard" >&2
    exit 2
fi
tests/scripts/install-packages.sh
npm --prefix ctl/ui ci --ignore-scripts --no-audit --no-fund --loglevel error
cargo build --release --locked
workers=$(cargo test --release --locked -p shoal-manager --test swarm --no-run --message-format json-render-diagnostics |
    jq -r 'select(.target.name == "swarm") | .executable')
SHOAL_BIN_DIR=${CARGO_TARGET_DIR:-target}/release exec node ctl/ui/tests/scale.bench.js "$workers"
