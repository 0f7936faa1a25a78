#!/usr/bin/env bash
# Cargo's test runner for `tests/run.sh --quick`: runs the tests in one test binary that are fast and need no privileges.
# Usage: quick-filter.sh BINARY [ARGUMENT...]
set -euo pipefail

# Cargo names a test binary TARGET-HASH.
target=${1##*/}
target=${target%-*}

filters=()
needs_docker=()
case $CARGO_PKG_NAME/$target in
shoal-proto/* | shoal-syntax/* | shoal-template/* | shoal-manager-core/* | shoal-worker-core/*) ;;
shoal-fs/* | shoal-format-tests/* | shoal-fuzz/* | shoal-tidy/*) ;;
shoal-api/*)
    needs_docker=(--skip docker_cli:: --skip fidelity::)
    ;;
shoal/client)
    # These create mount namespaces.
    filters=(--skip contexts:: --skip ssh:: --skip tls::)
    needs_docker=(--skip docker_comparison:: --skip recorded:: --skip usage_errors:: --skip stack::)
    ;;
shoal/shoal | shoal-sim/shoal_sim) ;;
shoal-sim/seeds)
    filters=(--skip _violates_an_invariant)
    ;;
shoal-conformance/*)
    # The tests that start no daemons.
    filters=(manual:: verdict:: scenario)
    ;;
shoal-cluster-tests/*)
    echo "skipped: these tests need root"
    exit
    ;;
*)
    # The other crates mount file systems, create namespaces or start containers. Check only their format fixtures.
    filters=(formats::)
    ;;
esac

if [ ${#needs_docker[@]} -gt 0 ] && ! command -v docker >/dev/null; then
    echo "docker is not installed: skipping the tests that use the Docker CLI"
    filters+=("${needs_docker[@]}")
fi
exec "$@" "${filters[@]}"
