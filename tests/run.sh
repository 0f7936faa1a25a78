#!/usr/bin/env bash
# Installs what the tests need, then runs them all: format, lints, units, golden scripts, simulation, clusters of real
# daemons, and the dashboard in Chromium. As root, on a fresh Debian 12 or Ubuntu host with Rust and Node.js.
#
# With --quick, runs only the format check, Clippy and the fast tests that need no privileges (see
# tests/scripts/quick-filter.sh). It installs nothing, and shares its build artifacts with the full run.
# With --all, also runs the slow tests that .config/nextest.toml lists.
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/scripts/build-settings.sh

quick=false
case "$*" in
"") [ -n "${SHOAL_WHOLE:-}" ] || export NEXTEST_PROFILE=short ;;
--all) ;;
--quick) quick=true ;;
*)
    echo "usage: tests/run.sh [--quick|--all]" >&2
    exit 2
    ;;
esac

# Snapshots are compared, never written.
export INSTA_UPDATE=no
step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }
# Without --all-targets, the features of dev-dependencies would make the tests compile every crate a second time.
# Huge pages for the compiler's allocator save page faults, which are slow in virtual machines.
build() { MALLOC_CONF=thp:always,metadata_thp:always cargo build --workspace --all-targets --locked; }

step format
cargo fmt --all --check
tests/scripts/mistakes/try --check

if $quick; then
    step build
    build
    step tests
    # Selecting packages with -p would change their features and rebuild them, so filter the test binaries instead.
    cargo test --workspace --locked --no-fail-fast --config "target.'cfg(unix)'.runner = ['tests/scripts/quick-filter.sh']"
    step "done"
    exit
fi

step "build, installs and lints"
# The build needs only a C compiler, so the rest is installed meanwhile.
command -v cc >/dev/null || tests/scripts/install-packages.sh
mkdir -p target
(tests/scripts/install-packages.sh && tests/scripts/install-tools.sh && tests/scripts/debian-root.sh --minimal &&
    tests/scripts/lint.sh) >target/lint.log 2>&1 &
lints=$!
failed=()
build || failed+=(build)
wait $lints || failed+=("installs or lints")
cat target/lint.log
[ ${#failed[@]} = 0 ] || { echo "failed: ${failed[*]}" >&2; exit 1; }
[ -d /proc/sys/net/bridge ] || modprobe br_netfilter
export PATH=$PATH:$PWD/target/tools/bin

# Lists the keepers and the cgroups of tests.
leftovers() {
    pgrep -af 'shoal-runtime keep' || true
    find /sys/fs/cgroup -maxdepth 2 -type d -name 'shoal*'
}
leftovers >target/leftovers-before

# Usage: run_tests THREADS [ARGUMENT...]. One failure must not hide another.
run_tests() {
    if command -v cargo-nextest >/dev/null; then
        cargo nextest run --workspace --locked --test-threads "$@"
    else
        RUST_TEST_THREADS=$1 cargo test --workspace --locked --no-fail-fast "${@:2}"
    fi
}

# Usage: run_suite NAME COMMAND... The output of a failed suite is kept, and printed again at the end.
run_suite() {
    local log="target/suites/$1.log"
    step "$1"
    if "${@:2}" 2>&1 | tee "$log"; then rm "$log"; fi
}

run_tests_of_other_programs() {
    if [ -d target/tools/bin ]; then
        SHOAL_TRAEFIK=$PWD/target/tools/bin/traefik SHOAL_DOCKER_PLUGINS=$PWD/target/tools \
            run_suite "Traefik, buildx, Compose and SeaweedFS" \
            run_tests 1 -- --ignored traefik:: buildx:: build_sources:: s3_backups:: compose::generated_
        run_suite "generated Traefik configurations" tests/proxy/generated.sh
    else
        echo "SKIPPED: Traefik, buildx, Compose and SeaweedFS are installed with micromamba, which is missing"
    fi
    run_suite "hosts with sshd" tests/hosts/short.sh
    run_suite migration tests/migrate/short.sh
    run_suite "random team" tests/team/short.sh
    SHOAL_BIN_DIR=${CARGO_TARGET_DIR:-target}/debug run_suite dashboard npm --prefix ctl/ui test
}

step tests
rm -rf target/suites
mkdir target/suites
run_tests_of_other_programs >target/other-tests.log 2>&1 &
others=$!
# Most tests wait for much of their time. More of them than this would only add the load of idle daemons.
run_tests $(($(nproc) + 2)) || failed+=(tests)
wait $others || failed+=("the script that runs the other suites")
cat target/other-tests.log
for log in target/suites/*.log; do
    [ -e "$log" ] || continue
    suite=$(basename "$log" .log)
    step "the end of the failed suite: $suite"
    tail -n 40 "$log"
    failed+=("$suite")
done

step leftovers
if leftovers | grep -vxFf target/leftovers-before; then failed+=("the tests left these keepers or cgroups behind"); fi

[ ${#failed[@]} = 0 ] || { printf 'failed: %s\n' "${failed[@]}" >&2; exit 1; }
step "done"
