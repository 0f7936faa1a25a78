#!/bin/sh
# Installs the client for this user, and keeps the packages for hosts where `shoal swarm create` finds them.
# Usage: install-shoal.sh [DIRECTORY]
# The release files come from the directory, or else from SHOAL_DOWNLOAD_URL. Nothing is installed unless all of them
# match SHA256SUMS. The client goes to SHOAL_INSTALL_DIR, by default ~/.local/bin.
set -eu

# deploy/package.sh fills this in.
default_url=

fail() {
    echo "install-shoal.sh: $*" >&2
    exit 1
}

# Copies a release file into the work directory.
fetch() {
    if [ -n "$directory" ]; then
        cp -- "$directory/$1" "$work/$1" || fail "cannot read $1; name a directory with all the files of a release"
    else
        curl --fail --silent --show-error --location --proto-redir =https --connect-timeout 30 --speed-time 60 \
            --output "$work/$1" "${url%/}/$1" || fail "cannot download ${url%/}/$1; check SHOAL_DOWNLOAD_URL and the network"
    fi
}

# Fetches and verifies the files that a regular expression matches in SHA256SUMS, and prints their lines.
fetch_verified() {
    grep -E "^[0-9a-f]{64}  $1\$" "$work/SHA256SUMS" | while read -r expected name; do
        echo "Fetching $name" >&2
        fetch "$name"
        if command -v sha256sum >/dev/null; then actual=$(sha256sum <"$work/$name"); else actual=$(shasum -a 256 <"$work/$name"); fi
        [ "${actual%% *}" = "$expected" ] || fail "$name does not match SHA256SUMS, so nothing was installed; get the release again"
        echo "$expected  $name"
    done
}

main() {
    directory=${1:-}
    url=${SHOAL_DOWNLOAD_URL:-$default_url}
    [ $# = 0 ] || { [ $# = 1 ] && [ -d "$1" ]; } || fail "'$*' is not a directory; usage: install-shoal.sh [DIRECTORY]"
    if [ -z "$directory" ]; then
        case $url in
        https://* | http://127.0.0.1[:/]* | http://localhost[:/]*) ;;
        "") fail "set SHOAL_DOWNLOAD_URL to where the release files are, or name a directory that has them" ;;
        *) fail "SHOAL_DOWNLOAD_URL is '$url'; use https://, because the checksums come from there too" ;;
        esac
    fi
    platform=$(uname -sm)
    case $platform in
    "Linux x86_64") client='shoal_*_amd64.tar.gz' ;;
    "Linux aarch64") client='shoal_*_arm64.tar.gz' ;;
    "Darwin arm64") client=shoal-macos-arm64 ;;
    *) fail "there is no client for $platform; use Linux on x86-64 or ARM64, macOS on Apple silicon, or WSL on Windows" ;;
    esac

    bin=${SHOAL_INSTALL_DIR:-$HOME/.local/bin}
    data=${XDG_DATA_HOME:-$HOME/.local/share}/shoal
    mkdir -p "$data"
    work=$(mktemp -d "$data/download.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    fetch SHA256SUMS
    mkdir "$work/packages"
    fetch_verified 'shoal_[0-9A-Za-z.+~-]+_(amd64|arm64)\.(deb|rpm|tar\.gz)' >"$work/packages/SHA256SUMS"
    [ -s "$work/packages/SHA256SUMS" ] || fail "SHA256SUMS lists no package; check that it is from a release of Shoal"
    [ "$client" != shoal-macos-arm64 ] || fetch_verified "$client" >/dev/null

    # shellcheck disable=SC2086 # It is a pattern.
    set -- "$work"/$client
    { [ $# = 1 ] && [ -f "$1" ]; } || fail "SHA256SUMS must list exactly one $client, which has the client for $platform"
    case $1 in
    *.tar.gz) tar -xzOf "$1" "$(basename "$1" .tar.gz)/bin/shoal" >"$work/shoal" ;;
    *) mv "$1" "$work/shoal" ;;
    esac
    chmod 755 "$work/shoal"
    version=$("$work/shoal" --version) || fail "the client does not run on this machine; on Linux, it needs glibc 2.34 or later"

    mkdir -p "$bin"
    # The second rename is atomic, and works while the old client runs.
    mv "$work/shoal" "$bin/shoal.new"
    mv "$bin/shoal.new" "$bin/shoal"
    mv "$work"/shoal_* "$work/packages"
    [ ! -e "$data/packages" ] || mv "$data/packages" "$work/previous"
    mv "$work/packages" "$data/packages"

    echo "Installed $version as $bin/shoal. The packages for hosts are in $data/packages."
    [ "$(command -v shoal)" = "$bin/shoal" ] || echo "Put $bin first on your PATH."
    echo "Next, run 'shoal swarm create USER@HOST...', or 'shoal swarm upgrade' if you have a swarm."
}

# If the download of this script is cut short, nothing runs.
main "$@"
