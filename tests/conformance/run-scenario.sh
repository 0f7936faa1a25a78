#!/usr/bin/env bash
# Runs one scenario against a test daemon and prints its output without IDs, times and addresses. Afterwards it REMOVES
# all of that daemon's containers, volumes and networks. The tests call it in the daemon's network namespace.
# Usage: IMAGE=REGISTRY/NAME:TAG ADDRESS=IP run-scenario.sh SOCKET FILE SCENARIO
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export SOCKET=$1 DOCKER_HOST=unix://$1 DOCKER_CONFIG=$work/config DOCKER_API_VERSION=1.41 DOCKER_BUILDKIT=0 LC_ALL=C
# Each daemon pushes to repositories of its own.
export REPOSITORY=${IMAGE%%/*}/$ADDRESS
mkdir "$work/files"

status=0
# shellcheck disable=SC2016 # The inner shell expands these.
timeout 60 bash -Eeuo pipefail -c 'source "$0"; source "$1"; cd "$3"; "$2"' \
    "$(dirname "$0")/commands.sh" "$2" "$3" "$work/files" >"$work/output" || status=$?
docker ps --all --quiet | timeout 30 xargs --no-run-if-empty docker rm --force >/dev/null || true
# A container with --rm removes itself in the background, and keeps its name until then.
for _ in $(seq 300); do
    [ -n "$(docker ps --all --quiet --filter status=removing)" ] || break
    sleep 0.1
done
for kind in volumes networks; do
    curl --silent --unix-socket "$SOCKET" --request POST --output /dev/null "http://localhost/v1.41/$kind/prune"
done

sed -E -e "s|$work/files|WORK|g" -e "s|\b${ADDRESS//./\\.}\b|ADDRESS|g" \
    -e 's/\b([0-9a-f]{64}|[0-9a-f]{12}|[0-9a-z]{25})\b/ID/g' \
    -e 's/2[0-9]{3}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[+-][0-9:]{5})/TIME/g' "$work/output"
exit "$status"
