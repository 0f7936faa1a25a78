#!/usr/bin/env bash
# Builds shoald, shoal and shoal-runtime from a commit of this repository, and prints the directory that holds them.
# Usage: build-commit.sh COMMIT [release]. Without `release`, they are not optimized.
# The programs are kept below target/commits, so each commit is built once.
set -euo pipefail
cd "$(dirname "$0")/../.."

commit=$(git rev-parse --verify --quiet "${1:?usage: build-commit.sh COMMIT}^{commit}") || {
    echo "commit $1 is not in this repository; in a shallow clone, run 'git fetch --unshallow'" >&2
    exit 1
}
profile=dev output=debug directory=$PWD/target/commits/$commit
[ "${2:-}" != release ] || profile=release output=release directory=$directory-release
if [ ! -d "$directory/bin" ]; then
    mkdir -p "$directory/source" "$directory/bin.new"
    git archive "$commit" | tar -x -C "$directory/source"
    # An old commit is not held to today's lints.
    (cd "$directory/source" && env -u RUSTC_WORKSPACE_WRAPPER SHOAL_COMMIT="${commit:0:8}" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        cargo build --locked --profile $profile --target-dir target -p shoald -p shoal -p shoal-runtime >&2)
    cp "$directory/source/target/$output"/{shoald,shoal,shoal-runtime} "$directory/bin.new"
    mv "$directory/bin.new" "$directory/bin"
    rm -rf "$directory/source"
fi
echo "$directory/bin"
