#!/usr/bin/env bash
# Installs the client from a clone: installs what the build needs, builds the release files for this machine's
# architecture, and runs their install script. For hosts of the other architecture, use deploy/package.sh.
# Usage: deploy/install.sh
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
    echo "install.sh: $*" >&2
    exit 1
}
[ $# = 0 ] || fail "it takes no arguments"
[ "$(uname -s)" = Linux ] || fail "the release files are built on Linux; see docs/start/install.md for a Mac"
command -v cargo >/dev/null || fail "cargo is missing; install Rust with rustup, and run this again"

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }
has_tools() {
    local tool
    for tool in cc dpkg-deb readelf rpmbuild; do command -v $tool >/dev/null || return 1; done
    python3 -c 'import ensurepip, venv' 2>/dev/null
}
if ! has_tools; then
    if command -v apt-get >/dev/null; then
        as_root apt-get update -qq
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
            gcc libc6-dev binutils dpkg rpm python3-venv
    elif command -v dnf >/dev/null; then
        as_root dnf install -q -y gcc binutils dpkg rpm-build python3
    else
        fail "install a C compiler, binutils, dpkg, rpmbuild and Python 3 with venv, and run this again"
    fi
fi

deploy/package.sh --native >/dev/null
sh target/dist/install-shoal.sh target/dist
