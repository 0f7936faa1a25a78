#!/usr/bin/env bash
# Runs the unit tests, and one fixed plan of cheap actions on two hosts. Each first runs alone, so that its effect
# is checked. As root. See README.md.
# Usage: tests/team/short.sh [DIRECTORY_OF_PROGRAMS]
set -euo pipefail
[ $# -le 1 ] || { echo "usage: tests/team/short.sh [DIRECTORY_OF_PROGRAMS]" >&2; exit 2; }
programs=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
programs=${programs:-${CARGO_TARGET_DIR:-target}/debug}
python3 -B -m unittest discover --quiet --start-directory tests/team/unit --top-level-directory tests
exec tests/team/run.sh --release "$programs" --hosts 2 --shrink-minutes 0 --strict --replay tests/team/short.jsonl
