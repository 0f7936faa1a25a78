#!/usr/bin/env bash
# Runs Cargo for another target, with Zig as the C compiler and linker. Zig has the headers and symbols of every glibc
# version and of macOS, so the result does not depend on this machine's distribution.
# Usage: deploy/cross.sh build|check TARGET [CARGO_ARGUMENT]...
# A Linux target can end in a glibc version, as in aarch64-unknown-linux-gnu.2.34.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: deploy/cross.sh build|check TARGET [CARGO_ARGUMENT]..." >&2; exit 2; }
cd "$(dirname "$0")/.."
command=${1/#build/zigbuild}
target=$2
shift 2

tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/cross-tools")
if [ ! -x "$tools/bin/cargo-zigbuild" ]; then
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.15.2
fi
export PATH=$tools/bin:$PATH

triple=${target%%.*}
if [ ! -d "$(rustc --print target-libdir --target "$triple")" ]; then
    if ! command -v micromamba >/dev/null; then
        echo "Rust's standard library for $triple is missing; run 'rustup target add $triple'" >&2
        exit 1
    fi
    echo "Compiling Rust's standard library for $triple. 'rustup target add $triple' avoids that." >&2
    version=$(rustc --version | cut -d' ' -f2)
    source=$tools/rust-src-$version
    [ -d "$source" ] || micromamba create --yes --quiet --no-deps --prefix "$source" --channel conda-forge "rust-src=$version"
    # Cargo has no stable way to do this.
    export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std __CARGO_TESTS_ONLY_SRC_ROOT=$source/lib/rustlib/src/rust/library
fi
exec cargo-zigbuild "$command" --locked --target "$target" "$@"
