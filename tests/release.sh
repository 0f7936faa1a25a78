#!/usr/bin/env bash
# Runs the tests that CI leaves out, as named suites. The workflow takes its jobs from --list: `all` every night, and
# `gate` before it publishes a tag. Each suite must therefore work alone in a fresh clone, within a job's six hours.
# As root, on an otherwise idle x86-64 host with Debian 12, Rust and micromamba.
set -euo pipefail

names=()
gate=()
declare -A needs descriptions
# Usage: suite NAME gate|nightly source|new|new+old DESCRIPTION. The third argument says which release files it needs.
suite() {
    names+=("$1")
    if [ "$2" = gate ]; then gate+=("$1"); fi
    needs[$1]=$3
    descriptions[$1]=$4
}

suite data-safety gate source "Backups and failovers under write load"
run_data_safety() { step tests/data-safety.sh; }

suite applications gate source "Five real applications through updates, drains and restores"
run_applications() { step tests/applications/run.sh; }

suite upgrade gate source "Upgrades from every earlier release"
run_upgrade() { step tests/upgrade.sh; }

suite hosts gate new+old "Bare hosts through a swarm's life"
run_hosts() { step tests/hosts/run.sh "$release" "$old_release"; }

suite migrate gate new "Hosts move from dockerd to Shoal and back"
run_migrate() { step tests/migrate/run.sh --release "$release"; }

suite recovery gate new+old "A swarm loses every host"
run_recovery() { step env SHOAL_OLD_RELEASE="$old_release" tests/recovery/run.sh --release "$release"; }

suite tutorial gate new "The tutorial's commands must print what its pages show"
run_tutorial() { step tests/manual/tutorial.py "$programs/amd64/bin"; }

suite team nightly new+old "Two users' random commands and faults for two hours, with a new seed"
run_team() {
    mkdir -p target/team-logs
    step tests/team/run.sh --release "$release" --old "$old_release" --seed "$EPOCHSECONDS" --minutes 120 --logs target/team-logs
}

suite slow nightly source "CI's tests with the slow ones, and a build that runs out of memory"
run_slow() {
    step tests/run.sh --all
    step workspace_test --test cluster -- --ignored build_memory::
}

suite full-size nightly source "Crashes, endurance and the other tests at full size"
run_full_size() { step env SHOAL_WHOLE=1 tests/run.sh; }

suite simulation nightly source "More seeds of the simulator's fault test"
run_simulation() { step cargo run --locked -p shoal-sim -- --seeds 0..5000; }

suite simulated-data nightly source "More seeds of the simulator's tests of data, releases and alerts"
run_simulated_data() {
    step env SHOAL_DATA_SEEDS=0..200 SHOAL_RELEASE_SEEDS=500 cargo test --locked -p shoal-sim --lib data_test::
    step env SHOAL_DATA_SEEDS=200..2000 cargo test --locked -p shoal-sim --lib data_test::generated
}

suite mutation nightly source "The simulator must find every mutant"
run_mutation() { step tests/scripts/mistakes/try --minutes 240; }

suite fuzz nightly source "Ten minutes for each parser"
run_fuzz() { step tests/fuzz/run.sh 600; }

suite conformance nightly source "More generated comparisons with Compose and BuildKit"
run_conformance() {
    SHOAL_COPY_SEEDS=40..600 step workspace_test --test conformance copy::
    SHOAL_DOCKER_PLUGINS=$PWD/target/tools SHOAL_COMPOSE_SEEDS=0..300 \
        step workspace_test --test conformance -- --ignored --nocapture compose::
}

suite proxy nightly new "Comparisons with Traefik"
run_proxy() {
    step env SHOAL_BIN_DIR="$programs/amd64/bin" tests/proxy/run.sh
    step env SHOAL_BIN_DIR="$programs/amd64/bin" tests/proxy/generated.sh 0..200
}

suite tools nightly new "Real tools that are made for Docker; set SHOAL_SHEPHERD as in tests/tools/README.md"
run_tools() { step tests/tools/run.sh --release "$release"; }

suite soak nightly new "The use of resources must level off in an hour under load"
run_soak() { step tests/soak.sh "$programs/amd64/bin"; }

suite packages nightly new "The release files, and the macOS client as far as Linux can check it"
run_packages() {
    step tests/release-files.sh "$release"
    step deploy/cross.sh check aarch64-apple-darwin --package shoal
}

suite vm nightly new+old "Virtual machines with cgroup v2, ARM64 and systemd"
run_vm() {
    step tests/scripts/v2-host/run.sh "$programs/amd64/bin"
    step tests/scripts/v2-host/run.sh "$programs/arm64/bin"
    # This also installs what the next step needs.
    step tests/packaged-host/run.sh --release "$release"
    step tests/hosts/run.sh --vm "$release" "$old_release"
}

usage() {
    cat <<USAGE
Usage: tests/release.sh [--list] [--release RELEASE_FILES] [SUITE...]
  --list          Print the selected suites' names, and run nothing
  --release       Test these release files instead of building them in target/dist
Suites:
  all             The default
  gate            ${gate[*]}
USAGE
    for name in "${names[@]}"; do printf '  %-16s%s\n' "$name" "${descriptions[$name]}"; done
}

refuse() {
    echo "release.sh: $*; see tests/release.sh --help" >&2
    exit 2
}

failed=()
# One failure must not hide another.
step() {
    printf '\n== %s: %s (after %d s)\n' "$name" "$*" "$SECONDS"
    "$@" || failed+=("$name: $*")
}

# Runs `cargo test` in the build of tests/run.sh.
workspace_test() (
    # shellcheck source=tests/scripts/build-settings.sh
    source tests/scripts/build-settings.sh
    cargo build --workspace --all-targets --locked && cargo test --workspace --locked "$@"
)

# Sets `release`, and unpacks the programs that users get into `programs`.
prepare_release() {
    local archive arch
    if [ -z "$release" ]; then
        deploy/package.sh
        release=$PWD/target/dist
    fi
    programs=$PWD/target/release-programs
    rm -rf "$programs"
    for archive in "$release"/shoal_*.tar.gz; do
        arch=$(basename "${archive##*_}" .tar.gz)
        mkdir -p "$programs/$arch"
        tar -xf "$archive" -C "$programs/$arch" --strip-components=1
    done
}

selected=()
only_list=false
release=
while [ $# -gt 0 ]; do
    case $1 in
    --help) usage && exit ;;
    --list) only_list=true ;;
    --release)
        [ -f "${2:-}/SHA256SUMS" ] || refuse "'${2:-}' has no SHA256SUMS; give --release a directory that deploy/package.sh wrote"
        release=$(realpath "$2")
        shift
        ;;
    all) selected+=("${names[@]}") ;;
    gate) selected+=("${gate[@]}") ;;
    *)
        [[ -n $1 && -n ${needs[$1]:-} ]] || refuse "unknown suite or option '$1'"
        selected+=("$1")
        ;;
    esac
    shift
done
[ ${#selected[@]} != 0 ] || selected=("${names[@]}")
mapfile -t selected < <(printf '%s\n' "${selected[@]}" | awk '!seen[$0]++')
if $only_list; then
    printf '%s\n' "${selected[@]}"
    exit
fi

cd "$(dirname "$0")/.."
tests/scripts/install-packages.sh
# A missing tool is a failure, not a reason to skip tests.
command -v micromamba >/dev/null || refuse "micromamba is missing; install it"
tests/scripts/install-tools.sh
[ -d /proc/sys/net/bridge ] || modprobe br_netfilter
needed=$(for name in "${selected[@]}"; do echo "${needs[$name]}"; done)
if [[ $needed == *new* ]]; then prepare_release; fi
if [[ $needed == *old* ]]; then old_release=$(tests/scripts/old-release.sh); fi

for name in "${selected[@]}"; do "run_${name//-/_}"; done

[ ${#failed[@]} = 0 ] || { printf 'failed: %s\n' "${failed[@]}" >&2; exit 1; }
printf '\n== done (after %d s)\n' "$SECONDS"
