#!/usr/bin/env bash
# Runs the unit tests, and one fixed plan of cheap actions on two hosts. As root. See README.md.
# Usage: tests/team/short.sh [DIRECTORY_OF_PROGRAMS]
set -euo pipefail
cd "$(dirname "$0")/../.."
programs=${1:-${CARGO_TARGET_DIR:-target}/debug}
python3 -B -m unittest discover --quiet --start-directory tests/team/unit --top-level-directory tests
exec tests/team/run.sh --release "$programs" --seed 396 --hosts 2 --rounds 2 --shrink-minutes 0 \
    --only release,rollback,scale,rotate-secret,edit-file,move,failover,prune,kill-daemon,kill-client
