#!/usr/bin/env bash
# Installs what the tests need, then runs them all: format, lints, units, golden scripts, simulation, clusters of real
# daemons, and the dashboard in Chromium. As root, on a fresh Debian 12 or Ubuntu host with Rust; about 35 minutes on
# two cores.
#
# With --quick, runs only the format check, Clippy and the fast tests that need no privileges (see
# tests/scripts/quick-filter.sh). It installs nothing, and shares its build artifacts with the full run.
set -euo pipefail
cd "$(dirname "$0")/.."

case "$*" in
"") quick=false ;;
--quick) quick=true ;;
*)
    echo "usage: tests/run.sh [--quick]" >&2
    exit 2
    ;;
esac

test_options=()
if $quick; then
    # Selecting packages with -p would change their features and rebuild them, so filter the test binaries instead.
    test_options=(--config "target.'cfg(unix)'.runner = ['tests/scripts/quick-filter.sh']")
else
    tests/scripts/install-packages.sh
    [ -d /proc/sys/net/bridge ] || modprobe br_netfilter
fi

# Snapshots are compared, never written.
export INSTA_UPDATE=no
# Cluster tests spend much of their time waiting, so two threads would leave two cores half idle.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) < 4 ? 4 : $(nproc)))}
step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }

step format
cargo fmt --all --check
tests/scripts/mistakes/try --check
$quick || tests/scripts/lint.sh
# Clippy's compiler lints what it builds, so nothing is compiled once for each. It takes its arguments as cargo-clippy
# gives them.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
step build
# Without --all-targets, the features of dev-dependencies would make `cargo test` compile every crate a second time.
cargo build --workspace --all-targets --locked
step tests
# One failure must not hide another.
cargo test --workspace --locked --no-fail-fast "${test_options[@]}"
if ! $quick; then
    step dashboard
    # tests/scripts/lint.sh has installed the npm packages.
    SHOAL_BIN_DIR=${CARGO_TARGET_DIR:-target}/debug npm --prefix ctl/ui test
    step Traefik
    traefik=$PWD/target/traefik-3.7.1
    if [ -x "$traefik/bin/traefik" ] || micromamba create --yes --quiet --prefix "$traefik" --channel conda-forge traefik=3.7.1; then
        SHOAL_TRAEFIK=$traefik/bin/traefik cargo test --workspace --locked --test cluster -- --ignored traefik::
    else
        echo "SKIPPED: the Traefik test, because Traefik could not be installed with micromamba"
    fi
    step "buildx and Compose"
    plugins=$PWD/target/buildx-0.34.1-compose-5.5.1
    if [ -x "$plugins/bin/docker-buildx" ] ||
        micromamba create --yes --quiet --prefix "$plugins" --channel conda-forge docker-buildx=0.34.1 docker-compose=5.5.1; then
        SHOAL_DOCKER_PLUGINS=$plugins cargo test --workspace --locked --test cluster -- --ignored buildx::
    else
        echo "SKIPPED: the buildx and Compose tests, because those could not be installed with micromamba"
    fi
fi
step "done"
